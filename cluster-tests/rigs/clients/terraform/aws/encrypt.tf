data "aws_kms_ciphertext" "card" {
  key_id    = var.key
  plaintext = var.input
  context   = { team = "shop" }
}

output "result" {
  value = data.aws_kms_ciphertext.card.ciphertext_blob
}
