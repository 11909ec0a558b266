variable "endpoint" {
  description = "URL of a node."
  type        = string
}

variable "updated" {
  description = "Whether keys.tf uses its second set of settings."
  default     = true
}

variable "key" {
  description = "Key of encrypt.tf and decrypt.tf."
  default     = ""
}

variable "input" {
  description = "Plaintext for encrypt.tf, or ciphertext for decrypt.tf."
  default     = ""
}
