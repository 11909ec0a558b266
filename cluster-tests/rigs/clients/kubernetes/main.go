// Command kubernetes stores Secrets like a Kubernetes API server, using Kubernetes' own encryption code:
//
//	kubernetes CONFIG ADDRESS FOLDER
//
// CONFIG is the file for --encryption-provider-config. The command serves PUT and GET of /secrets/NAME, and
// /healthz/kms-providers, at ADDRESS. Files in FOLDER replace etcd.
package main

import (
	"context"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/server/options/encryptionconfig"
	"k8s.io/apiserver/pkg/storage/value"
)

// A store keeps each Secret in an encrypted file.
type store struct {
	transformer value.Transformer
	folder      string
}

func (s store) write(request *http.Request) ([]byte, error) {
	name := request.PathValue("name")
	plaintext, err := io.ReadAll(request.Body)
	if err != nil {
		return nil, err
	}
	stored, err := s.transformer.TransformToStorage(request.Context(), plaintext, value.DefaultContext(name))
	if err != nil {
		return nil, err
	}
	return nil, os.WriteFile(filepath.Join(s.folder, name), stored, 0o600)
}

func (s store) read(request *http.Request) ([]byte, error) {
	name := request.PathValue("name")
	stored, err := os.ReadFile(filepath.Join(s.folder, name))
	if err != nil {
		return nil, err
	}
	plaintext, _, err := s.transformer.TransformFromStorage(request.Context(), stored, value.DefaultContext(name))
	return plaintext, err
}

func handle(pattern string, handler func(*http.Request) ([]byte, error)) {
	http.HandleFunc(pattern, func(response http.ResponseWriter, request *http.Request) {
		body, err := handler(request)
		if err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
		} else if _, err := response.Write(body); err != nil {
			log.Print(err)
		}
	})
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: kubernetes CONFIG ADDRESS FOLDER")
	}
	config, address, folder := os.Args[1], os.Args[2], os.Args[3]
	loaded, err := encryptionconfig.LoadEncryptionConfig(context.Background(), config, false, "")
	if err != nil {
		log.Fatal(err)
	}
	secrets := store{loaded.Transformers[schema.GroupResource{Resource: "secrets"}], folder}
	handle("PUT /secrets/{name}", secrets.write)
	handle("GET /secrets/{name}", secrets.read)
	handle("GET /healthz/kms-providers", func(request *http.Request) ([]byte, error) {
		return nil, loaded.HealthChecks[0].Check(request)
	})
	log.Fatal(http.ListenAndServe(address, nil))
}
