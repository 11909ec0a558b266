package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/kms-go/kes"
)

// env holds the state that all checks share.
type env struct {
	opt   options
	id    string        // random part of key names, which makes them unique
	nodes []*kes.Client // admin clients, one for each endpoint
	stats stats

	// Index and admin client of the current endpoint. The checks use the endpoints
	// in turn.
	node  int
	admin *kes.Client

	mu   sync.Mutex
	made map[string]bool // keys to delete at the end
}

func newEnv(opt options) (*env, error) {
	e := &env{opt: opt, id: newID(), made: map[string]bool{}}
	for _, s := range opt.servers {
		c, err := e.connect(opt.admin, nil, s)
		if err != nil {
			return nil, err
		}
		e.nodes = append(e.nodes, c)
	}
	return e, nil
}

func newID() string { return hex.EncodeToString(random(4)) }

// connect returns an SDK client for the endpoints. If key is nil, the client has
// no certificate. A non-nil adapt may change the transport.
func (e *env) connect(key kes.APIKey, adapt func(*http.Transport), endpoints ...string) (*kes.Client, error) {
	conf := &tls.Config{MinVersion: tls.VersionTLS12}
	if e.opt.ca != nil {
		conf.RootCAs = e.opt.ca
	} else {
		conf.InsecureSkipVerify = true
	}
	if key != nil {
		cert, err := kes.GenerateCertificate(key)
		if err != nil {
			return nil, err
		}
		conf.Certificates = []tls.Certificate{cert}
	}
	c := kes.NewClientWithConfig(endpoints[0], conf)
	c.Endpoints = endpoints
	base := c.HTTPClient.Transport.(*http.Transport)
	base.ResponseHeaderTimeout = 20 * time.Second
	if adapt != nil {
		adapt(base)
	}
	t := &transport{base: base, stats: &e.stats}
	if len(endpoints) == 1 { // with several endpoints, the SDK fails over instead
		t.repeat = e.opt.outages
	}
	c.HTTPClient.Transport = t
	return c, nil
}

// as returns a client of another identity for the current endpoint.
func (e *env) as(key kes.APIKey) (*kes.Client, error) {
	return e.connect(key, nil, e.opt.servers[e.node])
}

// fresh returns an unused key name, and registers the key for deletion.
func (e *env) fresh(suffix string) string { return e.note("interop-" + e.id + "-" + suffix) }

// freshApp is like fresh for a name that the app identity may use.
func (e *env) freshApp(suffix string) string {
	return e.note(e.opt.appPrefix + "-interop-" + e.id + "-" + suffix)
}

func (e *env) note(name string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.made[name] = true
	return name
}

// newKey creates a key at the current endpoint and returns its name.
func (e *env) newKey(ctx context.Context, suffix string) (string, error) {
	name := e.fresh(suffix)
	return name, e.create(ctx, e.admin, name)
}

// create makes a key that is known not to exist.
func (e *env) create(ctx context.Context, c *kes.Client, name string) error {
	ctx, call := track(ctx)
	err := c.CreateKey(ctx, name)
	if errors.Is(err, kes.ErrKeyExists) && call.uncertain.Load() {
		return nil // an attempt whose response was lost has created the key
	}
	if err != nil {
		return fmt.Errorf("create %s: %w", name, err)
	}
	return nil
}

// importKey imports a key whose name is known to be unused.
func (e *env) importKey(ctx context.Context, name string, key []byte, alg kes.KeyAlgorithm) error {
	ctx, call := track(ctx)
	err := e.admin.ImportKey(ctx, name, &kes.ImportKeyRequest{Key: key, Cipher: alg})
	if errors.Is(err, kes.ErrKeyExists) && call.uncertain.Load() {
		return nil
	}
	if err != nil {
		return fmt.Errorf("import %s: %w", name, err)
	}
	return nil
}

// remove deletes a key that is known to exist.
func (e *env) remove(ctx context.Context, c *kes.Client, name string) error {
	ctx, call := track(ctx)
	err := c.DeleteKey(ctx, name)
	if errors.Is(err, kes.ErrKeyNotFound) && call.uncertain.Load() {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("delete %s: %w", name, err)
	}
	e.mu.Lock()
	delete(e.made, name)
	e.mu.Unlock()
	return nil
}

// cleanUp deletes the keys that the checks have left.
func (e *env) cleanUp() {
	ctx, cancel := context.WithTimeout(context.Background(), checkLimit)
	defer cancel()
	names := slices.Collect(maps.Keys(e.made))
	clear(e.made)
	errs := make([]error, len(names))
	parallel(len(names), 16, func(i int) error {
		errs[i] = e.nodes[i%len(e.nodes)].DeleteKey(ctx, names[i])
		return nil
	})
	for i, err := range errs {
		if err != nil && !errors.Is(err, kes.ErrKeyNotFound) {
			fmt.Fprintf(os.Stderr, "sdk-client: key %s is left: %v\n", names[i], err)
		}
	}
}

// transport sends the SDK's requests. It counts the failures that the SDK's
// retries would hide, and repeats requests during expected outages. It also
// rewinds request bodies, which the SDK doesn't do when it fails over to another
// endpoint.
type transport struct {
	base   *http.Transport
	repeat time.Duration
	stats  *stats

	notHTTP2   atomic.Int64  // number of responses over HTTP/1
	tlsVersion atomic.Uint32 // TLS version of the latest response
}

// A call records what the transport has observed during one SDK call.
type call struct {
	// uncertain is set if an attempt has failed that the server may have applied.
	uncertain atomic.Bool
}

type callKey struct{}

func track(ctx context.Context) (context.Context, *call) {
	c := new(call)
	return context.WithValue(ctx, callKey{}, c), c
}

func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	ctx := req.Context()
	body, err := readBody(req)
	if err != nil {
		return nil, err
	}
	deadline := time.Now().Add(t.repeat)
	for {
		attempt := req.Clone(ctx)
		if body != nil {
			attempt.GetBody = func() (io.ReadCloser, error) { return newBody(body), nil }
			attempt.Body = newBody(body)
		}
		resp, err := t.send(attempt)
		if err == nil && (resp.StatusCode < 500 || resp.StatusCode == http.StatusNotImplemented) {
			t.stats.requests.Add(1)
			if resp.ProtoMajor != 2 {
				t.notHTTP2.Add(1)
			}
			if resp.TLS != nil {
				t.tlsVersion.Store(uint32(resp.TLS.Version))
			}
			return resp, nil
		}
		if ctx.Err() != nil {
			return resp, err
		}
		t.stats.recordFailure(req, resp, err)
		if c, ok := ctx.Value(callKey{}).(*call); ok && !notSent(err) {
			c.uncertain.Store(true)
		}
		if time.Now().After(deadline) {
			return resp, err
		}
		if resp != nil {
			resp.Body.Close()
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// send sends a request once. It reads the whole response unless that is a log
// stream, so that a response that a killed server cuts off counts as missing.
func (t *transport) send(req *http.Request) (*http.Response, error) {
	resp, err := t.base.RoundTrip(req)
	if err != nil || resp.StatusCode == http.StatusOK && strings.HasPrefix(req.URL.Path, "/v1/log/") {
		return resp, err
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil {
		return nil, err
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	return resp, nil
}

// CloseIdleConnections lets http.Client close the connections of the wrapped
// transport.
func (t *transport) CloseIdleConnections() { t.base.CloseIdleConnections() }

func readBody(req *http.Request) ([]byte, error) {
	if req.Body == nil {
		return nil, nil
	}
	defer req.Body.Close()
	if s, ok := req.Body.(io.Seeker); ok {
		if _, err := s.Seek(0, io.SeekStart); err != nil {
			return nil, err
		}
	}
	body, err := io.ReadAll(req.Body)
	if body == nil {
		body = []byte{}
	}
	return body, err
}

// A requestBody is a body of unknown length, as the SDK sends it.
type requestBody struct{ *bytes.Reader }

func (requestBody) Close() error { return nil }

func newBody(b []byte) io.ReadCloser { return requestBody{bytes.NewReader(b)} }

// notSent reports whether err is a failure to connect.
func notSent(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// stats counts the requests of all clients.
type stats struct {
	requests atomic.Int64
	failures atomic.Int64

	mu    sync.Mutex
	first string // description of the first failure
}

func (s *stats) recordFailure(req *http.Request, resp *http.Response, err error) {
	s.failures.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.first != "" {
		return
	}
	if err == nil {
		s.first = fmt.Sprintf("%s %s: %s", req.Method, req.URL, resp.Status)
	} else {
		s.first = fmt.Sprintf("%s %s: %v", req.Method, req.URL, err)
	}
}

func (s *stats) summary() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	text := fmt.Sprintf("%d requests answered, %d connection errors or 5xx", s.requests.Load(), s.failures.Load())
	if s.first != "" {
		text += ", the first: " + s.first
	}
	return text
}
