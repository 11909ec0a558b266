// Calls the library through which Rook, Ceph-CSI and NooBaa reach Vault. The VAULT_* variables configure it.
//
// Usage: go-clients get|put|delete|destroy NAME
//
// put reads a JSON object from standard input. get prints the object, or null if one of the three programs would
// conclude that the secret is absent.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"regexp"

	"github.com/libopenstorage/secrets"
	"github.com/libopenstorage/secrets/vault"
)

// Error messages of a read that NooBaa treats like a 404.
var absentForNooBaa = regexp.MustCompile("not found|does not exist")

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: go-clients get|put|delete|destroy NAME")
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(command, name string) error {
	store, err := vault.New(nil)
	if err != nil {
		return fmt.Errorf("failed to connect: %w", err)
	}
	switch command {
	case "get":
		value, _, err := store.GetSecret(name, nil)
		if err != nil && !errors.Is(err, secrets.ErrInvalidSecretId) && !absentForNooBaa.MatchString(err.Error()) {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(value)
	case "put":
		var value map[string]any
		if err := json.NewDecoder(os.Stdin).Decode(&value); err != nil {
			return err
		}
		_, err := store.PutSecret(name, value, nil)
		return err
	case "delete":
		return store.DeleteSecret(name, nil)
	case "destroy":
		return store.DeleteSecret(name, map[string]string{secrets.DestroySecret: "true"})
	}
	return fmt.Errorf("no such command: %s", command)
}
