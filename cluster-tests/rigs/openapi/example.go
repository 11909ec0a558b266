// Encrypts a record with a data key, and decrypts it again. src/docs/use/applications.md says how to get the credentials.
package main

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

// fields is a request or response body. JSON encodes []byte as base64.
type fields map[string][]byte

func call(client *http.Client, operation string, request fields) (result fields, err error) {
	body := must(json.Marshal(request))
	for _, server := range strings.Split(os.Getenv("KES_SERVER"), ",") {
		url := server + "/v1/key/" + operation + "/my-app"
		var response *http.Response
		if response, err = client.Post(url, "application/json", bytes.NewReader(body)); err != nil {
			continue
		}
		defer response.Body.Close()
		if response.StatusCode == http.StatusOK {
			err = json.NewDecoder(response.Body).Decode(&result)
			return result, err
		}
		message, _ := io.ReadAll(response.Body)
		err = fmt.Errorf("%s: %d %s", operation, response.StatusCode, message)
		if response.StatusCode < 500 { // Another server would respond the same.
			break
		}
	}
	return nil, err
}

func gcm(key []byte) cipher.AEAD {
	return must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(key))))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	own := must(tls.LoadX509KeyPair("my-app-access/client.crt", "my-app-access/client.key"))
	config := &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("KES_CA_FILE"))))
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: 20 * time.Second}
	name := []byte("invoice/42")

	// Encrypt. Store encryptedKey and encryptedData.
	key := must(call(client, "generate", fields{"context": name}))
	encryptedKey := key["ciphertext"]
	encryptedData := gcm(key["plaintext"]).Seal(nil, nil, []byte("Total: 100 EUR"), nil)

	// Decrypt.
	key = must(call(client, "decrypt", fields{"ciphertext": encryptedKey, "context": name}))
	fmt.Println(string(must(gcm(key["plaintext"]).Open(nil, nil, encryptedData, nil))))
}
