package main

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"

	"github.com/minio/kms-go/kes"
	"golang.org/x/crypto/chacha20"
	"golang.org/x/crypto/chacha20poly1305"
)

// A KES ciphertext is the AEAD's output followed by a 16 byte IV and a 12 byte
// nonce. The AEAD's key is derived from the named key and the IV.
const (
	ivSize    = 16
	nonceSize = 12
	tagSize   = 16
)

func newAEAD(alg kes.KeyAlgorithm, key, iv []byte) (cipher.AEAD, error) {
	if alg == kes.ChaCha20 {
		derived, err := chacha20.HChaCha20(key, iv)
		if err != nil {
			return nil, err
		}
		return chacha20poly1305.New(derived)
	}
	mac := hmac.New(sha256.New, key)
	mac.Write(iv)
	block, err := aes.NewCipher(mac.Sum(nil))
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// seal encrypts as a KES server would with the key.
func seal(alg kes.KeyAlgorithm, key, plaintext, context []byte) ([]byte, error) {
	suffix := random(ivSize + nonceSize)
	aead, err := newAEAD(alg, key, suffix[:ivSize])
	if err != nil {
		return nil, err
	}
	return append(aead.Seal(nil, suffix[ivSize:], plaintext, context), suffix...), nil
}

// open decrypts a ciphertext of a KES server.
func open(alg kes.KeyAlgorithm, key, ciphertext, context []byte) ([]byte, error) {
	n := len(ciphertext) - ivSize - nonceSize
	if n < tagSize {
		return nil, errors.New("ciphertext is too short")
	}
	aead, err := newAEAD(alg, key, ciphertext[n:n+ivSize])
	if err != nil {
		return nil, err
	}
	return aead.Open(nil, ciphertext[n+ivSize:], ciphertext[:n], context)
}

// legacyJSON converts a ciphertext to the JSON format of old KES servers.
func legacyJSON(alg kes.KeyAlgorithm, ciphertext []byte) ([]byte, error) {
	name := "AES-256-GCM-HMAC-SHA-256"
	if alg == kes.ChaCha20 {
		name = "ChaCha20Poly1305"
	}
	n := len(ciphertext) - ivSize - nonceSize
	return json.Marshal(struct {
		AEAD  string `json:"aead"`
		IV    []byte `json:"iv"`
		Nonce []byte `json:"nonce"`
		Bytes []byte `json:"bytes"`
	}{name, ciphertext[n : n+ivSize], ciphertext[n+ivSize:], ciphertext[:n]})
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails
	return b
}
