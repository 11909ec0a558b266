data "aws_kms_secrets" "all" {
  secret {
    name    = "card"
    payload = var.input
    context = { team = "shop" }
  }
}

output "result" {
  value     = data.aws_kms_secrets.all.plaintext["card"]
  sensitive = true
}
