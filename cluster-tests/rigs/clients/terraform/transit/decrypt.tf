data "vault_transit_decrypt" "card" {
  backend    = "transit"
  key        = var.key
  ciphertext = var.input
}

output "result" {
  value     = data.vault_transit_decrypt.card.plaintext
  sensitive = true
}
