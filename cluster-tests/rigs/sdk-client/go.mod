module sdk-client

go 1.24

require (
	github.com/minio/kms-go/kes v0.3.1
	golang.org/x/crypto v0.35.0
)

require (
	aead.dev/mem v0.2.0 // indirect
	github.com/munnerz/goautoneg v0.0.0-20191010083416-a7dc8b61c822 // indirect
	github.com/prometheus/client_model v0.6.1 // indirect
	github.com/prometheus/common v0.62.0 // indirect
	golang.org/x/sys v0.30.0 // indirect
	google.golang.org/protobuf v1.36.4 // indirect
)
