resource "vault_transit_secret_backend_key" "orders" {
  backend            = "transit"
  name               = "orders.eu"
  auto_rotate_period = var.updated ? 172800 : 86400
  deletion_allowed   = var.updated
}

resource "vault_transit_secret_backend_key" "other" {
  backend          = "transit"
  name             = "other"
  deletion_allowed = var.updated ? true : null
}

output "result" {
  value = "${vault_transit_secret_backend_key.orders.name} ${vault_transit_secret_backend_key.other.name}"
}
