provider "vault" {
  address = var.endpoint
}
