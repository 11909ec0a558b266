// Command kubernetes stores Secrets like a Kubernetes API server, using Kubernetes' own encryption code:
//
//	kubernetes CONFIG ROTATE KILL
//
// CONFIG is the file for --encryption-provider-config. ROTATE is a shell command that rotates the key, and KILL is one
// that kills a node. An in-memory map replaces etcd.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/server/options/encryptionconfig"
	"k8s.io/apiserver/pkg/storage/value"
)

const (
	count  = 100
	prefix = "k8s:enc:kms:v2:keswick:"
	// Timeout for each wait. An API server checks for a key rotation only once a minute.
	limit = 2 * time.Minute
)

// An apiServer encrypts what it writes to the storage. It keeps decrypted keys in memory.
type apiServer struct{ value.Transformer }

func start(ctx context.Context, config string) apiServer {
	loaded, err := encryptionconfig.LoadEncryptionConfig(ctx, config, false, "")
	if err != nil {
		log.Fatal(err)
	}
	until("the API server is healthy", func() error {
		return loaded.HealthChecks[0].Check(httptest.NewRequest("GET", "/healthz", nil))
	})
	return apiServer{loaded.Transformers[schema.GroupResource{Resource: "secrets"}]}
}

func until(what string, isSo func() error) {
	start := time.Now()
	for {
		err := isSo()
		if err == nil {
			fmt.Printf("%s after %v\n", what, time.Since(start).Round(time.Millisecond))
			return
		}
		if time.Since(start) > limit {
			log.Fatalf("not in %v: %s: %v", limit, what, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func run(command string) {
	if output, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
		log.Fatalf("%s: %v: %s", command, err, output)
	}
}

func name(number int) string      { return fmt.Sprintf("/registry/secrets/default/secret-%d", number) }
func plaintext(number int) []byte { return fmt.Appendf(nil, "what secret %d holds", number) }

func (server apiServer) write(storage map[string][]byte, number int) {
	path := name(number)
	stored, err := server.TransformToStorage(context.Background(), plaintext(number), value.DefaultContext(path))
	if err != nil {
		log.Fatalf("write %s: %v", path, err)
	}
	if !bytes.HasPrefix(stored, []byte(prefix)) || bytes.Contains(stored, plaintext(number)) {
		log.Fatalf("%s is stored as %q", path, stored)
	}
	storage[path] = stored
}

// read checks that a Secret decrypts correctly, and reports whether it should be rewritten with the new key.
func (server apiServer) read(storage map[string][]byte, number int) (isStale bool) {
	path := name(number)
	found, isStale, err := server.TransformFromStorage(context.Background(), storage[path], value.DefaultContext(path))
	if err != nil || !bytes.Equal(found, plaintext(number)) {
		log.Fatalf("read %s: %q: %v", path, found, err)
	}
	return isStale
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: kubernetes CONFIG ROTATE KILL")
	}
	config, rotate, kill := os.Args[1], os.Args[2], os.Args[3]
	ctx := context.Background()
	storage := map[string][]byte{}

	server := start(ctx, config)
	for number := range count / 2 {
		server.write(storage, number)
	}
	run(rotate)
	until("the API server uses the rotated key", func() error {
		server.write(storage, count/2)
		if server.read(storage, count/2) || !server.read(storage, 0) {
			return fmt.Errorf("the first Secret is not stale")
		}
		return nil
	})
	run(kill)
	for number := count / 2; number < count; number++ {
		server.write(storage, number)
	}
	another := start(ctx, config)
	for number := range count {
		if isStale := another.read(storage, number); isStale != (number < count/2) {
			log.Fatalf("%s: stale: %v", name(number), isStale)
		}
	}
	fmt.Printf("another API server reads all %d Secrets without the killed node\n", count)
}
