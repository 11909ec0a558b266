package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/kms-go/kes"
)

// checkRace lets many clients create the same key concurrently. One call must
// succeed, and the others must fail because the key exists. All clients must
// then use the same key material.
func checkRace(ctx context.Context, e *env) error {
	const (
		clients = 16
		calls   = 64
		rounds  = 5
	)
	var conns []*kes.Client
	for i := range clients {
		c, err := e.connect(e.opt.admin, nil, e.opt.servers[i%len(e.opt.servers)])
		if err != nil {
			return err
		}
		defer c.HTTPClient.CloseIdleConnections()
		if _, err := c.Version(ctx); err != nil { // connect before the race starts
			return err
		}
		conns = append(conns, c)
	}
	for round := range rounds {
		if err := e.race(ctx, conns, calls, e.fresh(fmt.Sprintf("race-%d", round))); err != nil {
			return err
		}
	}
	return nil
}

func (e *env) race(ctx context.Context, conns []*kes.Client, calls int, name string) error {
	var (
		wins, lost, unclear atomic.Int64
		start               = make(chan struct{})
		deks                = make([]kes.DEK, calls)
		errs                = make([]error, calls)
		wg                  sync.WaitGroup
	)
	for i := range calls {
		wg.Add(1)
		go func() {
			defer wg.Done()
			c := conns[i%len(conns)]
			ctx, call := track(ctx)
			<-start
			switch err := c.CreateKey(ctx, name); {
			case err == nil:
				wins.Add(1)
			case !errors.Is(err, kes.ErrKeyExists):
				errs[i] = fmt.Errorf("create: %w", err)
				return
			case call.uncertain.Load():
				unclear.Add(1) // an attempt whose response was lost may have created the key
			default:
				lost.Add(1)
			}
			dek, err := c.GenerateKey(ctx, name, nil)
			if err != nil {
				errs[i] = fmt.Errorf("generate after create: %w", err)
			}
			deks[i] = dek
		}()
	}
	close(start)
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	if n := wins.Load(); n > 1 || n == 0 && unclear.Load() == 0 {
		return fmt.Errorf("%d of %d calls have created the key, %d were told that it exists", n, calls, lost.Load())
	}
	for _, c := range e.nodes {
		err := parallel(calls, 16, func(i int) error { return decryptsTo(ctx, c, name, deks[i], nil) })
		if err != nil {
			return err
		}
	}
	return nil
}

// checkParallel has 200 requests in flight on one connection.
func checkParallel(ctx context.Context, e *env) error {
	const calls = 200
	name, err := e.newKey(ctx, "parallel")
	if err != nil {
		return err
	}
	c, err := e.connect(e.opt.admin, nil, e.opt.servers[e.node])
	if err != nil {
		return err
	}
	defer c.HTTPClient.CloseIdleConnections()
	if _, err := c.Version(ctx); err != nil {
		return err
	}
	err = parallel(calls, calls, func(i int) error {
		return generateAndDecrypt(ctx, c, c, name, fmt.Appendf(nil, "context %d", i))
	})
	if err != nil {
		return err
	}
	if n := c.HTTPClient.Transport.(*transport).notHTTP2.Load(); n > 0 {
		return fmt.Errorf("%d responses did not come over HTTP/2", n)
	}
	return nil
}

// checkObjectStore sends the requests that an object store sends at its first
// start, and for each object.
func checkObjectStore(ctx context.Context, e *env) error {
	c, err := e.connect(e.opt.admin, nil, e.opt.servers...)
	if err != nil {
		return err
	}
	defer c.HTTPClient.CloseIdleConnections()
	var (
		name   = e.fresh("default-key")
		health = []byte(`{"healthcheck":""}`)
		object = []byte(`{"bucket":"bucket/object"}`)
	)
	_, err = c.GenerateKey(ctx, name, health)
	if err := want(err, kes.ErrKeyNotFound); err != nil {
		return fmt.Errorf("generate before the key exists: %w", err)
	}
	if err := e.create(ctx, c, name); err != nil {
		return err
	}
	if err := generateAndDecrypt(ctx, c, c, name, health); err != nil {
		return err
	}

	// The object store derives its root credentials from these HMACs, so they must
	// never change.
	sums := map[string][]byte{}
	for range 2 {
		for _, message := range []string{"root access key", "root secret key"} {
			sum, err := c.HMAC(ctx, name, []byte(message))
			if err != nil {
				return fmt.Errorf("hmac of %q: %w", message, err)
			}
			if old, ok := sums[message]; ok && !bytes.Equal(old, sum) {
				return fmt.Errorf("hmac of %q was %x and is now %x", message, old, sum)
			}
			sums[message] = sum
		}
	}
	if bytes.Equal(sums["root access key"], sums["root secret key"]) {
		return errors.New("hmac of different messages is the same")
	}

	if _, err := c.Status(ctx); err != nil {
		return fmt.Errorf("status: %w", err)
	}
	if _, err := c.DescribeKey(ctx, name); err != nil {
		return fmt.Errorf("describe: %w", err)
	}
	return generateAndDecrypt(ctx, c, c, name, object)
}

// checkFailoverEmptyBody guards against data keys that can't be decrypted. When
// an endpoint fails after it has read a request, the SDK sends the request to
// the next endpoint with an empty body. A server that accepts the empty body
// generates a data key for the wrong context. After a 503, the SDK sends the body.
func checkFailoverEmptyBody(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "failover")
	if err != nil {
		return err
	}
	var hits atomic.Int64
	broken := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		hits.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
	}))
	broken.EnableHTTP2 = true
	broken.StartTLS()
	defer broken.Close()

	// The SDK tries local endpoints first, but in any order.
	for try := 0; try < 50 && hits.Load() < 3; try++ {
		if err := e.generateBehind(ctx, broken, name); err != nil {
			return err
		}
	}
	if hits.Load() == 0 {
		return errors.New("the SDK has never tried the broken endpoint first")
	}
	return nil
}

func (e *env) generateBehind(ctx context.Context, broken *httptest.Server, name string) error {
	c, err := e.connect(e.opt.admin, func(t *http.Transport) {
		if t.TLSClientConfig.RootCAs != nil {
			t.TLSClientConfig.RootCAs = t.TLSClientConfig.RootCAs.Clone()
			t.TLSClientConfig.RootCAs.AddCert(broken.Certificate())
		}
	}, broken.URL, e.opt.servers[e.node])
	if err != nil {
		return err
	}
	c.HTTPClient.Transport = c.HTTPClient.Transport.(*transport).base // the SDK's transport doesn't rewind bodies
	defer c.HTTPClient.CloseIdleConnections()

	context := []byte("context")
	dek, err := c.GenerateKey(ctx, name, context)
	if err != nil {
		return err
	}
	if _, err := e.admin.Decrypt(ctx, name, dek.Ciphertext, nil); err == nil {
		return errors.New("the server took an empty body for a request without context")
	}
	return decryptsTo(ctx, e.admin, name, dek, context)
}

const needEndpoints = skipped("needs more than one endpoint")

// pair returns the clients of two different endpoints. Consecutive values of i
// cycle through all pairs.
func (e *env) pair(i int) (a, b *kes.Client) {
	n := len(e.nodes)
	from := i % n
	to := (from + 1 + i/n%(n-1)) % n
	return e.nodes[from], e.nodes[to]
}

// checkEndpointsCreateGenerate uses each new key immediately at another
// endpoint. That endpoint must not return 404, because SDKs don't retry it.
func checkEndpointsCreateGenerate(ctx context.Context, e *env) error {
	if len(e.nodes) < 2 {
		return needEndpoints
	}
	return parallel(200, 8, func(i int) error {
		a, b := e.pair(i)
		name := e.fresh(fmt.Sprintf("endpoints-%d", i))
		if err := e.create(ctx, a, name); err != nil {
			return err
		}
		if err := generateAndDecrypt(ctx, b, a, name, []byte(name)); err != nil {
			return fmt.Errorf("right after it was created at %s, at %s: %w", a.Endpoints[0], b.Endpoints[0], err)
		}
		return nil
	})
}

func checkEndpointsCreateExisting(ctx context.Context, e *env) error {
	if len(e.nodes) < 2 {
		return needEndpoints
	}
	return parallel(50, 8, func(i int) error {
		a, b := e.pair(i)
		name := e.fresh(fmt.Sprintf("endpoints-existing-%d", i))
		if err := e.create(ctx, a, name); err != nil {
			return err
		}
		dek, err := a.GenerateKey(ctx, name, nil)
		if err != nil {
			return err
		}
		if err := want(b.CreateKey(ctx, name), kes.ErrKeyExists); err != nil {
			return fmt.Errorf("create again at another endpoint: %w", err)
		}
		return decryptsTo(ctx, b, name, dek, nil)
	})
}

func checkEndpointsHMAC(ctx context.Context, e *env) error {
	if len(e.nodes) < 2 {
		return needEndpoints
	}
	name, err := e.newKey(ctx, "endpoints-hmac")
	if err != nil {
		return err
	}
	var first []byte
	for i, c := range e.nodes {
		sum, err := c.HMAC(ctx, name, []byte("message"))
		if err != nil {
			return fmt.Errorf("%s: %w", e.opt.servers[i], err)
		}
		if i > 0 && !bytes.Equal(sum, first) {
			return fmt.Errorf("%s says %x, %s says %x", e.opt.servers[0], first, e.opt.servers[i], sum)
		}
		first = sum
	}
	return nil
}

// checkLoadBalancer leaves the choice of the endpoint to the SDK.
func checkLoadBalancer(ctx context.Context, e *env) error {
	if len(e.nodes) < 2 {
		return needEndpoints
	}
	for i := range 10 {
		c, err := e.connect(e.opt.admin, nil, e.opt.servers...)
		if err != nil {
			return err
		}
		err = e.roundTrip(ctx, c, fmt.Sprintf("balanced-%d", i))
		c.HTTPClient.CloseIdleConnections()
		if err != nil {
			return err
		}
	}
	return nil
}

// checkEndpointsDelete deletes a key that the other endpoints have in use.
func checkEndpointsDelete(ctx context.Context, e *env) error {
	if len(e.nodes) < 2 {
		return needEndpoints
	}
	if e.opt.deleteVisible == 0 {
		return skipped("needs -delete-visible")
	}
	name, err := e.newKey(ctx, "endpoints-delete")
	if err != nil {
		return err
	}
	for _, c := range e.nodes {
		if _, err := c.GenerateKey(ctx, name, nil); err != nil {
			return err
		}
	}
	if err := e.remove(ctx, e.admin, name); err != nil {
		return err
	}
	deadline := time.Now().Add(e.opt.deleteVisible)
	for i, c := range e.nodes {
		for {
			_, err := c.GenerateKey(ctx, name, nil)
			if errors.Is(err, kes.ErrKeyNotFound) {
				break
			}
			if err != nil {
				return err
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("%s still uses the key %v after it was deleted at another", e.opt.servers[i], e.opt.deleteVisible)
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return nil
}
