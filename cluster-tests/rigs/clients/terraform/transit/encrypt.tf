data "vault_transit_encrypt" "card" {
  backend   = "transit"
  key       = var.key
  plaintext = var.input
}

output "result" {
  value = data.vault_transit_encrypt.card.ciphertext
}
