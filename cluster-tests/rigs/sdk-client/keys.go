package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/minio/kms-go/kes"
)

func checkCreate(ctx context.Context, e *env) error {
	_, err := e.newKey(ctx, "create")
	return err
}

func checkCreateExisting(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "existing")
	if err != nil {
		return err
	}
	dek, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	if err := want(e.admin.CreateKey(ctx, name), kes.ErrKeyExists); err != nil {
		return err
	}
	return decryptsTo(ctx, e.admin, name, dek, nil) // the key must be unchanged
}

func checkCreateBadName(ctx context.Context, e *env) error {
	for _, name := range []string{"_", "-", "-a", "a-", "my.key", "my key", "a*", "ä", strings.Repeat("a", 81)} {
		text := fmt.Sprintf("key name '%s' is empty, too long or contains invalid characters", name)
		if err := want(e.admin.CreateKey(ctx, name), kes.NewError(http.StatusBadRequest, text)); err != nil {
			return err
		}
	}
	longest := e.fresh("longest")
	longest = e.note(longest + strings.Repeat("x", 80-len(longest)))
	return e.create(ctx, e.admin, longest)
}

// keyUses are the calls that need a key to exist.
var keyUses = []struct {
	name string
	call func(ctx context.Context, c *kes.Client, key string) error
}{
	{"describe", func(ctx context.Context, c *kes.Client, key string) error {
		_, err := c.DescribeKey(ctx, key)
		return err
	}},
	{"generate", func(ctx context.Context, c *kes.Client, key string) error {
		_, err := c.GenerateKey(ctx, key, nil)
		return err
	}},
	{"encrypt", func(ctx context.Context, c *kes.Client, key string) error {
		_, err := c.Encrypt(ctx, key, []byte("plaintext"), nil)
		return err
	}},
	{"decrypt", func(ctx context.Context, c *kes.Client, key string) error {
		_, err := c.Decrypt(ctx, key, random(76), nil)
		return err
	}},
	{"hmac", func(ctx context.Context, c *kes.Client, key string) error {
		_, err := c.HMAC(ctx, key, []byte("message"))
		return err
	}},
	{"delete", func(ctx context.Context, c *kes.Client, key string) error {
		return c.DeleteKey(ctx, key)
	}},
}

func checkNotFound(ctx context.Context, e *env) error { return e.wantNotFound(ctx, e.fresh("missing")) }

// wantNotFound checks that no call finds the key.
func (e *env) wantNotFound(ctx context.Context, name string) error {
	for _, use := range keyUses {
		if err := want(use.call(ctx, e.admin, name), kes.ErrKeyNotFound); err != nil {
			return fmt.Errorf("%s: %w", use.name, err)
		}
	}
	return nil
}

func checkDescribe(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "describe")
	if err != nil {
		return err
	}
	info, err := e.admin.DescribeKey(ctx, name)
	if err != nil {
		return err
	}
	age := time.Since(info.CreatedAt)
	var p problems
	p.unless(info.Name == name, "name is %q", info.Name)
	p.unless(info.Algorithm == kes.AES256 || info.Algorithm == kes.ChaCha20, "algorithm is %s", info.Algorithm)
	p.unless(info.CreatedBy == e.opt.admin.Identity(), "created_by is %q", info.CreatedBy)
	p.unless(age.Abs() < clockTolerance, "created_at is %v ago", age)
	return p.err()
}

func checkImportAES(ctx context.Context, e *env) error { return e.imports(ctx, kes.AES256) }

func checkImportChaCha(ctx context.Context, e *env) error { return e.imports(ctx, kes.ChaCha20) }

// imports checks that the server uses an imported key in the way that the
// ciphertext format prescribes, in both directions.
func (e *env) imports(ctx context.Context, alg kes.KeyAlgorithm) error {
	var (
		name    = e.fresh("import-" + strings.ToLower(alg.String()))
		key     = random(32)
		message = []byte("made by the client")
		context = []byte("context")
	)
	if err := e.importKey(ctx, name, key, alg); err != nil {
		return err
	}
	info, err := e.admin.DescribeKey(ctx, name)
	if err != nil {
		return fmt.Errorf("describe: %w", err)
	}
	if info.Algorithm != alg || info.CreatedBy != e.opt.admin.Identity() {
		return fmt.Errorf("describe: algorithm is %s, created_by is %q", info.Algorithm, info.CreatedBy)
	}

	for _, c := range [][]byte{nil, context} {
		ciphertext, err := seal(alg, key, message, c)
		if err != nil {
			return err
		}
		plaintext, err := e.admin.Decrypt(ctx, name, ciphertext, c)
		if err != nil {
			return fmt.Errorf("decrypt what the client made, context %q: %w", c, err)
		}
		if !bytes.Equal(plaintext, message) {
			return fmt.Errorf("decrypt what the client made, context %q: got %x", c, plaintext)
		}

		dek, err := e.admin.GenerateKey(ctx, name, c)
		if err != nil {
			return fmt.Errorf("generate: %w", err)
		}
		plaintext, err = open(alg, key, dek.Ciphertext, c)
		if err != nil {
			return fmt.Errorf("what the server made, context %q, does not open with the key: %w", c, err)
		}
		if !bytes.Equal(plaintext, dek.Plaintext) {
			return errors.New("plaintext and ciphertext of a generated key differ")
		}
	}
	return nil
}

func checkImportExisting(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "import-existing")
	if err != nil {
		return err
	}
	dek, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	err = e.admin.ImportKey(ctx, name, &kes.ImportKeyRequest{Key: random(32), Cipher: kes.AES256})
	if err := want(err, kes.ErrKeyExists); err != nil {
		return err
	}
	return decryptsTo(ctx, e.admin, name, dek, nil)
}

func checkImportInvalid(ctx context.Context, e *env) error {
	name := e.fresh("import-invalid")
	for _, size := range []int{0, 16, 31, 33} {
		err := e.admin.ImportKey(ctx, name, &kes.ImportKeyRequest{Key: random(size), Cipher: kes.AES256})
		if err := want(err, kes.NewError(http.StatusNotAcceptable, "invalid key size for 'AES256'")); err != nil {
			return fmt.Errorf("%d bytes: %w", size, err)
		}
	}
	err := e.admin.ImportKey(ctx, name, &kes.ImportKeyRequest{Key: random(32), Cipher: kes.KeyAlgorithm(7)})
	if err := wantStatus(err, http.StatusNotAcceptable); err != nil {
		return fmt.Errorf("unknown cipher: %w", err)
	}
	return e.wantNotFound(ctx, name)
}

func checkGenerate(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "generate")
	if err != nil {
		return err
	}
	first, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	second, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	var p problems
	p.unless(len(first.Plaintext) == 32, "plaintext has %d bytes", len(first.Plaintext))
	p.unless(len(first.Ciphertext) >= 32+ivSize+nonceSize+tagSize, "ciphertext has %d bytes", len(first.Ciphertext))
	p.unless(!bytes.Contains(first.Ciphertext, first.Plaintext), "ciphertext contains the plaintext")
	p.unless(!bytes.Equal(first.Plaintext, second.Plaintext), "two generated keys are the same")
	p.unless(!bytes.Equal(first.Ciphertext, second.Ciphertext), "two ciphertexts are the same")
	if err := p.err(); err != nil {
		return err
	}
	for _, dek := range []kes.DEK{first, second} {
		if err := decryptsTo(ctx, e.admin, name, dek, nil); err != nil {
			return err
		}
	}
	return nil
}

func checkGenerateContext(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "generate-context")
	if err != nil {
		return err
	}
	for _, context := range [][]byte{{0}, []byte(`{"bucket":"bucket/some/object"}`), random(4096)} {
		if err := generateAndDecrypt(ctx, e.admin, e.admin, name, context); err != nil {
			return fmt.Errorf("context of %d bytes: %w", len(context), err)
		}
	}
	return nil
}

func checkWrongContext(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "wrong-context")
	if err != nil {
		return err
	}
	for _, pair := range [][2]string{{"right", "wrong"}, {"right", ""}, {"", "wrong"}, {"right", "right "}} {
		dek, err := e.admin.GenerateKey(ctx, name, []byte(pair[0]))
		if err != nil {
			return err
		}
		_, err = e.admin.Decrypt(ctx, name, dek.Ciphertext, []byte(pair[1]))
		if err := want(err, kes.ErrDecrypt); err != nil {
			return fmt.Errorf("context %q instead of %q: %w", pair[1], pair[0], err)
		}
	}
	return nil
}

func checkWrongKey(ctx context.Context, e *env) error {
	one, err := e.newKey(ctx, "right-key")
	if err != nil {
		return err
	}
	two, err := e.newKey(ctx, "wrong-key")
	if err != nil {
		return err
	}
	dek, err := e.admin.GenerateKey(ctx, one, nil)
	if err != nil {
		return err
	}
	_, err = e.admin.Decrypt(ctx, two, dek.Ciphertext, nil)
	return want(err, kes.ErrDecrypt)
}

func checkTampered(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "tampered")
	if err != nil {
		return err
	}
	dek, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	try := func(ciphertext []byte, format string, args ...any) error {
		_, err := e.admin.Decrypt(ctx, name, ciphertext, nil)
		if err := want(err, kes.ErrDecrypt); err != nil {
			return fmt.Errorf(format+": %w", append(args, err)...)
		}
		return nil
	}
	for i := range dek.Ciphertext {
		flipped := bytes.Clone(dek.Ciphertext)
		flipped[i] ^= 1 << (i % 8)
		if err := try(flipped, "byte %d of %d changed", i, len(flipped)); err != nil {
			return err
		}
	}
	for _, n := range []int{0, 1, 27, 28, 29, 43, 44, len(dek.Ciphertext) - 1} {
		if err := try(dek.Ciphertext[:n], "cut to %d bytes", n); err != nil {
			return err
		}
	}
	if err := try(append(bytes.Clone(dek.Ciphertext), 0), "one byte appended"); err != nil {
		return err
	}
	return decryptsTo(ctx, e.admin, name, dek, nil)
}

func checkLegacyJSON(ctx context.Context, e *env) error {
	message := []byte("written in 2021")
	for _, alg := range []kes.KeyAlgorithm{kes.AES256, kes.ChaCha20} {
		name, key := e.fresh("legacy-"+strings.ToLower(alg.String())), random(32)
		if err := e.importKey(ctx, name, key, alg); err != nil {
			return err
		}
		ciphertext, err := seal(alg, key, message, []byte("context"))
		if err != nil {
			return err
		}
		if ciphertext, err = legacyJSON(alg, ciphertext); err != nil {
			return err
		}
		plaintext, err := e.admin.Decrypt(ctx, name, ciphertext, []byte("context"))
		if err != nil {
			return fmt.Errorf("%s: %w", alg, err)
		}
		if !bytes.Equal(plaintext, message) {
			return fmt.Errorf("%s: got %x", alg, plaintext)
		}
	}
	return nil
}

func encryptOf(size int) func(context.Context, *env) error {
	return func(ctx context.Context, e *env) error {
		name, err := e.newKey(ctx, fmt.Sprintf("encrypt-%d", size))
		if err != nil {
			return err
		}
		for _, context := range [][]byte{nil, []byte("context")} {
			if err := encryptAndDecrypt(ctx, e.admin, name, random(size), context); err != nil {
				return err
			}
		}
		return nil
	}
}

func checkEncryptTooLarge(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "encrypt-too-large")
	if err != nil {
		return err
	}
	_, err = e.admin.Encrypt(ctx, name, random(1<<20), nil)
	return wantStatus(err, http.StatusBadRequest)
}

func checkHMAC(ctx context.Context, e *env) error {
	one, err := e.newKey(ctx, "hmac-1")
	if err != nil {
		return err
	}
	two, err := e.newKey(ctx, "hmac-2")
	if err != nil {
		return err
	}
	sums := map[string]string{}
	for _, key := range []string{one, two} {
		for _, message := range [][]byte{nil, []byte("message"), random(100 << 10)} {
			what := fmt.Sprintf("%d bytes with %s", len(message), key)
			sum, err := e.admin.HMAC(ctx, key, message)
			if err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			again, err := e.admin.HMAC(ctx, key, message)
			if err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			if len(sum) != 32 || !bytes.Equal(sum, again) {
				return fmt.Errorf("%s: got %x, then %x", what, sum, again)
			}
			if other, ok := sums[string(sum)]; ok {
				return fmt.Errorf("%s gives the same as %s", what, other)
			}
			sums[string(sum)] = what
		}
	}
	return nil
}

func checkDelete(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "delete")
	if err != nil {
		return err
	}
	if _, err := e.admin.GenerateKey(ctx, name, nil); err != nil { // load the key into the cache
		return err
	}
	if err := e.remove(ctx, e.admin, name); err != nil {
		return err
	}
	return e.wantNotFound(ctx, name)
}

func checkRecreate(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "recreate")
	if err != nil {
		return err
	}
	dek, err := e.admin.GenerateKey(ctx, name, nil)
	if err != nil {
		return err
	}
	if err := e.remove(ctx, e.admin, name); err != nil {
		return err
	}
	if err := e.create(ctx, e.admin, e.note(name)); err != nil {
		return err
	}
	_, err = e.admin.Decrypt(ctx, name, dek.Ciphertext, nil)
	if err := want(err, kes.ErrDecrypt); err != nil {
		return fmt.Errorf("a ciphertext of the deleted key of the same name: %w", err)
	}
	return generateAndDecrypt(ctx, e.admin, e.admin, name, nil)
}

// generateAndDecrypt makes a data key at one server and decrypts it at another.
func generateAndDecrypt(ctx context.Context, at, then *kes.Client, name string, context []byte) error {
	dek, err := at.GenerateKey(ctx, name, context)
	if err != nil {
		return fmt.Errorf("generate with %s: %w", name, err)
	}
	return decryptsTo(ctx, then, name, dek, context)
}

func decryptsTo(ctx context.Context, c *kes.Client, name string, dek kes.DEK, context []byte) error {
	plaintext, err := c.Decrypt(ctx, name, dek.Ciphertext, context)
	if err != nil {
		return fmt.Errorf("decrypt a generated key with %s: %w", name, err)
	}
	if !bytes.Equal(plaintext, dek.Plaintext) {
		return fmt.Errorf("decrypt a generated key with %s: got another one", name)
	}
	return nil
}

func encryptAndDecrypt(ctx context.Context, c *kes.Client, name string, plaintext, context []byte) error {
	ciphertext, err := c.Encrypt(ctx, name, plaintext, context)
	if err != nil {
		return fmt.Errorf("encrypt %d bytes: %w", len(plaintext), err)
	}
	got, err := c.Decrypt(ctx, name, ciphertext, context)
	if err != nil {
		return fmt.Errorf("decrypt %d bytes: %w", len(plaintext), err)
	}
	if !bytes.Equal(got, plaintext) {
		return fmt.Errorf("%d bytes came back as %d others", len(plaintext), len(got))
	}
	return nil
}
