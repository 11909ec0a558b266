package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/minio/kms-go/kes"
)

func checkVersion(ctx context.Context, e *env) error {
	for i, c := range e.nodes {
		version, err := c.Version(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", e.opt.servers[i], err)
		}
		if version == "" {
			return fmt.Errorf("%s: empty version", e.opt.servers[i])
		}
	}
	return nil
}

func checkReady(ctx context.Context, e *env) error {
	for i, c := range e.nodes {
		if ok, err := c.IsReady(ctx); !ok || err != nil {
			return fmt.Errorf("%s: ready is %t: %s", e.opt.servers[i], ok, show(err))
		}
	}
	return nil
}

func checkStatus(ctx context.Context, e *env) error {
	s, err := e.admin.Status(ctx)
	if err != nil {
		return err
	}
	var p problems
	p.unless(s.Version != "", "no version")
	p.unless(s.OS != "" && s.Arch != "", "os is %q, arch is %q", s.OS, s.Arch)
	p.unless(s.CPUs > 0 && s.UsableCPUs > 0, "num_cpu is %d, num_cpu_used is %d", s.CPUs, s.UsableCPUs)
	p.unless(s.HeapAlloc > 0, "mem_heap_used is %d", s.HeapAlloc)
	p.unless(s.KeyStoreLatency > 0, "keystore_latency is %d", s.KeyStoreLatency)
	p.unless(s.KeyStoreReachable, "key store is not reachable")
	p.unless(s.KeystoreAvailable, "key store is not available")
	// An uptime of decades means that the server doesn't report it in seconds.
	p.unless(s.UpTime >= 0 && s.UpTime < 5*365*24*time.Hour, "uptime is %v", s.UpTime)
	return p.err()
}

// routes are the API routes that every KES server has.
var routes = func() []kes.API {
	const (
		none  = 0
		large = 1_000_000
		short = 10 * time.Second
		long  = 15 * time.Second
	)
	return []kes.API{
		{Method: http.MethodGet, Path: "/version", MaxBody: none, Timeout: short},
		{Method: http.MethodGet, Path: "/v1/ready", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/status", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/metrics", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/api", MaxBody: none, Timeout: short},
		{Method: http.MethodPut, Path: "/v1/key/create/", MaxBody: none, Timeout: long},
		{Method: http.MethodPut, Path: "/v1/key/import/", MaxBody: large, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/key/describe/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/key/list/", MaxBody: none, Timeout: long},
		{Method: http.MethodDelete, Path: "/v1/key/delete/", MaxBody: none, Timeout: long},
		{Method: http.MethodPut, Path: "/v1/key/encrypt/", MaxBody: large, Timeout: long},
		{Method: http.MethodPut, Path: "/v1/key/generate/", MaxBody: large, Timeout: long},
		{Method: http.MethodPut, Path: "/v1/key/decrypt/", MaxBody: large, Timeout: long},
		{Method: http.MethodPut, Path: "/v1/key/hmac/", MaxBody: large, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/policy/describe/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/policy/read/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/policy/list/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/identity/describe/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/identity/list/", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/identity/self/describe", MaxBody: none, Timeout: long},
		{Method: http.MethodGet, Path: "/v1/log/error", MaxBody: none, Timeout: 0},
		{Method: http.MethodGet, Path: "/v1/log/audit", MaxBody: none, Timeout: 0},
	}
}()

func checkAPIs(ctx context.Context, e *env) error {
	apis, err := e.admin.APIs(ctx)
	if err != nil {
		return err
	}
	var p problems
	for _, route := range routes {
		i := slices.IndexFunc(apis, func(a kes.API) bool { return a.Path == route.Path })
		if i < 0 {
			p.unless(false, "%s is missing", route.Path)
			continue
		}
		p.unless(apis[i] == route, "%s has method %s, max_body %d and timeout %v, want %s, %d and %v", route.Path,
			apis[i].Method, apis[i].MaxBody, apis[i].Timeout, route.Method, route.MaxBody, route.Timeout)
	}
	for i, a := range apis {
		p.unless(a.Method != "" && a.Path != "", "a route without method or path")
		p.unless(!slices.ContainsFunc(apis[:i], func(b kes.API) bool { return b.Path == a.Path && b.Method == a.Method }), "%s is listed twice", a.Path)
	}
	return p.err()
}

func checkMetrics(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "metrics")
	if err != nil {
		return err
	}
	before, err := e.admin.Metrics(ctx)
	if err != nil {
		return err
	}
	if _, err := e.admin.DescribeKey(ctx, name); err != nil {
		return err
	}
	_, err = e.admin.DescribeKey(ctx, e.fresh("missing"))
	if err := want(err, kes.ErrKeyNotFound); err != nil {
		return err
	}
	after, err := e.admin.Metrics(ctx)
	if err != nil {
		return err
	}

	var p problems
	p.unless(after.RequestOK > before.RequestOK, "kes_http_request_success went from %d to %d over a good request", before.RequestOK, after.RequestOK)
	p.unless(after.RequestErr > before.RequestErr, "kes_http_request_error went from %d to %d over a 404", before.RequestErr, after.RequestErr)
	p.unless(after.CPUs > 0 && after.UsableCPUs > 0, "kes_system_num_cpu is %d, kes_system_num_cpu_used is %d", after.CPUs, after.UsableCPUs)
	p.unless(after.Threads > 0, "kes_system_num_threads is %d", after.Threads)
	p.unless(after.HeapAlloc > 0, "kes_system_mem_heap_used is %d", after.HeapAlloc)
	p.unless(after.UpTime >= before.UpTime, "kes_system_up_time went from %v to %v", before.UpTime, after.UpTime)

	var last uint64
	for _, bound := range []time.Duration{10, 50, 100, 250, 500, 1000, 1500, 3000, 5000, 10000} {
		n, ok := after.LatencyHistogram[bound*time.Millisecond]
		p.unless(ok, "kes_http_response_time has no bucket of %v", bound*time.Millisecond)
		p.unless(!ok || n >= last, "kes_http_response_time is not cumulative")
		last = max(last, n)
	}
	p.unless(last > 0, "kes_http_response_time has counted nothing")
	if err := p.err(); err != nil {
		return temporary{err} // a server that restarts counts from zero
	}
	return nil
}

func checkTLS12(ctx context.Context, e *env) error { return e.tlsVersion(ctx, tls.VersionTLS12) }

func checkTLS13(ctx context.Context, e *env) error { return e.tlsVersion(ctx, tls.VersionTLS13) }

func (e *env) tlsVersion(ctx context.Context, version uint16) error {
	c, err := e.connect(e.opt.admin, func(t *http.Transport) {
		t.TLSClientConfig.MinVersion, t.TLSClientConfig.MaxVersion = version, version
	}, e.opt.servers[e.node])
	if err != nil {
		return err
	}
	defer c.HTTPClient.CloseIdleConnections()
	if err := e.roundTrip(ctx, c, "tls-"+fmt.Sprint(version)); err != nil {
		return err
	}
	if got := uint16(c.HTTPClient.Transport.(*transport).tlsVersion.Load()); got != version {
		return fmt.Errorf("negotiated %s", tls.VersionName(got))
	}
	return nil
}

// checkSessionCache reconnects with a session cache, as object stores do. A
// resumed session must keep the client's identity.
func checkSessionCache(ctx context.Context, e *env) error {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		c, err := e.connect(e.opt.admin, func(t *http.Transport) {
			t.TLSClientConfig.MinVersion, t.TLSClientConfig.MaxVersion = version, version
			t.TLSClientConfig.ClientSessionCache = tls.NewLRUClientSessionCache(100)
		}, e.opt.servers[e.node])
		if err != nil {
			return err
		}
		for range 4 {
			self, _, err := c.DescribeSelf(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", tls.VersionName(version), err)
			}
			if self.Identity != e.opt.admin.Identity() {
				return fmt.Errorf("%s: the server takes us for %q", tls.VersionName(version), self.Identity)
			}
			c.HTTPClient.CloseIdleConnections()
		}
	}
	return nil
}

// checkNoCertificate checks that a client without a certificate is rejected. The
// server may fail the handshake, or return 400 if some of its routes need no
// authentication.
func checkNoCertificate(ctx context.Context, e *env) error {
	name, err := e.newKey(ctx, "no-certificate")
	if err != nil {
		return err
	}
	c, err := e.connect(nil, nil, e.opt.servers[e.node])
	if err != nil {
		return err
	}
	c.HTTPClient.Transport = c.HTTPClient.Transport.(*transport).base // don't count the expected failure
	defer c.HTTPClient.CloseIdleConnections()

	_, err = c.GenerateKey(ctx, name, nil)
	if response := (kes.Error{}); err == nil || errors.As(err, &response) {
		return wantStatus(err, http.StatusBadRequest)
	}
	return nil
}

func checkHTTP1(ctx context.Context, e *env) error {
	c, err := e.connect(e.opt.admin, func(t *http.Transport) {
		t.ForceAttemptHTTP2 = false
		t.TLSClientConfig.NextProtos = []string{"http/1.1"}
	}, e.opt.servers[e.node])
	if err != nil {
		return err
	}
	defer c.HTTPClient.CloseIdleConnections()
	if err := e.roundTrip(ctx, c, "http1"); err != nil {
		return err
	}
	if c.HTTPClient.Transport.(*transport).notHTTP2.Load() == 0 {
		return errors.New("no response came over HTTP/1.1")
	}
	return nil
}

func checkHTTP2(ctx context.Context, e *env) error {
	if err := e.roundTrip(ctx, e.admin, "http2"); err != nil {
		return err
	}
	if n := e.admin.HTTPClient.Transport.(*transport).notHTTP2.Load(); n > 0 {
		return fmt.Errorf("%d answers did not come over HTTP/2", n)
	}
	return nil
}

// roundTrip makes one request of each kind that matters to an application.
func (e *env) roundTrip(ctx context.Context, c *kes.Client, suffix string) error {
	name := e.fresh(suffix)
	if err := e.create(ctx, c, name); err != nil {
		return err
	}
	info, err := c.DescribeKey(ctx, name)
	if err != nil {
		return fmt.Errorf("describe: %w", err)
	}
	if info.Name != name {
		return fmt.Errorf("describe %s: got %s", name, info.Name)
	}
	if err := generateAndDecrypt(ctx, c, c, name, []byte(suffix)); err != nil {
		return err
	}
	if err := encryptAndDecrypt(ctx, c, name, []byte("plaintext"), nil); err != nil {
		return err
	}
	if _, err := c.HMAC(ctx, name, []byte("message")); err != nil {
		return fmt.Errorf("hmac: %w", err)
	}
	names, _, err := c.ListKeys(ctx, name, -1)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	if !slices.Contains(names, name) {
		return fmt.Errorf("list %s: got %q", name, names)
	}
	return e.remove(ctx, c, name)
}

// checkNoRetries checks that healthy servers gave the SDK no reason to retry a
// request. It must run last.
func checkNoRetries(_ context.Context, e *env) error {
	if e.opt.outages > 0 {
		return skipped("pointless with -outages")
	}
	if e.stats.failures.Load() > 0 {
		return errors.New(e.stats.summary())
	}
	return nil
}
