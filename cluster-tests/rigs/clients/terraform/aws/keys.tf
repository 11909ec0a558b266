resource "aws_kms_key" "key" {
  for_each                = toset(["orders", "other"])
  description             = var.updated ? "Key for ${each.key}" : each.key
  tags                    = var.updated ? { stage = "test" } : { team = "shop" }
  enable_key_rotation     = true
  rotation_period_in_days = var.updated ? 180 : 90
  deletion_window_in_days = 7
}

resource "aws_kms_alias" "current" {
  name          = "alias/current"
  target_key_id = aws_kms_key.key[var.updated ? "orders" : "other"].key_id
}

data "aws_kms_key" "current" {
  key_id     = aws_kms_alias.current.name
  depends_on = [aws_kms_alias.current]
}

output "result" {
  value = "${data.aws_kms_key.current.id} ${aws_kms_key.key["other"].key_id}"
}
