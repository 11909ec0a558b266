package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/minio/kms-go/kes"
)

// A check is one statement about the server.
type check struct {
	name string
	fn   func(context.Context, *env) error
}

// checks lists all checks in the order in which they run. If the first check
// can't connect, the others are skipped.
var checks = []check{
	{name: "version", fn: checkVersion},
	{name: "ready", fn: checkReady},
	{name: "status", fn: checkStatus},
	{name: "apis", fn: checkAPIs},
	{name: "metrics", fn: checkMetrics},
	{name: "tls-1.2", fn: checkTLS12},
	{name: "tls-1.3", fn: checkTLS13},
	{name: "tls-session-cache", fn: checkSessionCache},
	{name: "tls-no-client-certificate", fn: checkNoCertificate},
	{name: "http-1.1", fn: checkHTTP1},
	{name: "http-2", fn: checkHTTP2},

	{name: "key-create", fn: checkCreate},
	{name: "key-create-existing", fn: checkCreateExisting},
	{name: "key-create-bad-name", fn: checkCreateBadName},
	{name: "key-not-found", fn: checkNotFound},
	{name: "key-describe", fn: checkDescribe},
	{name: "key-import-aes256", fn: checkImportAES},
	{name: "key-import-chacha20", fn: checkImportChaCha},
	{name: "key-import-existing", fn: checkImportExisting},
	{name: "key-import-invalid", fn: checkImportInvalid},
	{name: "key-generate", fn: checkGenerate},
	{name: "key-generate-context", fn: checkGenerateContext},
	{name: "key-decrypt-wrong-context", fn: checkWrongContext},
	{name: "key-decrypt-wrong-key", fn: checkWrongKey},
	{name: "key-decrypt-tampered", fn: checkTampered},
	{name: "key-decrypt-legacy-json", fn: checkLegacyJSON},
	{name: "key-encrypt-empty", fn: encryptOf(0)},
	{name: "key-encrypt-1KiB", fn: encryptOf(1 << 10)},
	{name: "key-encrypt-500KiB", fn: encryptOf(500 << 10)},
	{name: "key-encrypt-too-large", fn: checkEncryptTooLarge},
	{name: "key-hmac", fn: checkHMAC},
	{name: "key-delete", fn: checkDelete},
	{name: "key-recreate", fn: checkRecreate},

	{name: "list-prefix", fn: checkListPrefix},
	{name: "list-no-match", fn: checkListNoMatch},
	{name: "list-all", fn: checkListAll},
	{name: "list-bad-pattern", fn: checkListBadPattern},
	{name: "list-prefix-star", fn: checkListStar},
	{name: "list-many", fn: checkListMany},

	{name: "policy-list", fn: checkPolicyList},
	{name: "policy-describe", fn: checkPolicyDescribe},
	{name: "policy-read", fn: checkPolicyRead},
	{name: "policy-not-found", fn: checkPolicyNotFound},
	{name: "identity-describe-admin", fn: checkIdentityAdmin},
	{name: "identity-describe-app", fn: checkIdentityApp},
	{name: "identity-list", fn: checkIdentityList},
	{name: "identity-not-found", fn: checkIdentityNotFound},
	{name: "self-admin", fn: checkSelfAdmin},
	{name: "self-app", fn: checkSelfApp},
	{name: "self-unknown", fn: checkSelfUnknown},
	{name: "unknown-identity-denied", fn: checkUnknownDenied},
	{name: "app-allowed", fn: checkAppAllowed},
	{name: "app-denied", fn: checkAppDenied},
	{name: "app-follows-policy", fn: checkAppPolicy},

	{name: "audit-log", fn: checkAuditLog},
	{name: "error-log-idle", fn: checkErrorLogIdle},
	{name: "error-log-event", fn: checkErrorLogEvent},

	{name: "race-create", fn: checkRace},
	{name: "parallel-http-2", fn: checkParallel},
	{name: "object-store-startup", fn: checkObjectStore},
	{name: "failover-empty-body", fn: checkFailoverEmptyBody},
	{name: "endpoints-create-generate", fn: checkEndpointsCreateGenerate},
	{name: "endpoints-create-existing", fn: checkEndpointsCreateExisting},
	{name: "endpoints-hmac", fn: checkEndpointsHMAC},
	{name: "endpoints-load-balancer", fn: checkLoadBalancer},
	{name: "endpoints-delete-visible", fn: checkEndpointsDelete},
	{name: "no-hidden-retries", fn: checkNoRetries},
}

// checkLimit is the timeout of one check. It only guards against hangs.
const checkLimit = 10 * time.Minute

// clockTolerance is how far a time or a duration that the server reports may be off.
const clockTolerance = 3 * time.Minute

// skipped is the error of a check that can't run with the given options.
type skipped string

func (s skipped) Error() string { return string(s) }

// totals counts outcomes.
type totals struct{ passed, failed, skipped int }

// runAll runs the selected checks in each round, prints their outcomes and the
// totals, and returns the number of failures.
func (e *env) runAll(checks []check) int {
	var t totals
	reachable := true
	for range e.opt.rounds {
		for i, c := range checks {
			if !e.opt.run.MatchString(c.name) {
				continue
			}
			if !reachable {
				fmt.Printf("skip %s: no server responds\n", c.name)
				t.skipped++
				continue
			}
			e.node = i % len(e.nodes)
			e.admin = e.nodes[e.node]
			err := e.runOne(c)
			e.report(c, err, &t)
			if _, noConnection := kes.IsConnError(err); i == 0 && noConnection {
				reachable = false
			}
		}
		if reachable {
			e.cleanUp()
		}
		e.id = newID()
	}
	if e.opt.verbose {
		fmt.Fprintln(os.Stderr, e.stats.summary())
	}
	fmt.Printf("%d passed, %d failed, %d skipped\n", t.passed, t.failed, t.skipped)
	return t.failed
}

// report prints and counts the outcome of a check.
func (e *env) report(c check, err error, t *totals) {
	var skip skipped
	switch {
	case err == nil:
		fmt.Printf("ok %s\n", c.name)
		t.passed++
	case errors.As(err, &skip):
		fmt.Printf("skip %s: %s\n", c.name, skip)
		t.skipped++
	default:
		fmt.Printf("FAIL %s: %s\n", c.name, oneLine(err))
		t.failed++
	}
}

// runOne runs a check. With -outages, it restarts a check that a server outage
// has interrupted, with new key names.
func (e *env) runOne(c check) error {
	const tries = 5
	for try := 1; ; try++ {
		start := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), checkLimit)
		err := c.fn(ctx, e)
		cancel()
		if e.opt.verbose {
			fmt.Fprintf(os.Stderr, "%8.3fs %s\n", time.Since(start).Seconds(), c.name)
		}
		if e.opt.outages == 0 || !unavailable(err) || try == tries {
			return err
		}
		e.id = newID()
	}
}

// A temporary error is a failure that a server restart can explain.
type temporary struct{ error }

// unavailable reports whether err is a temporary error, a missing response, or a
// 5xx.
func unavailable(err error) bool {
	var (
		interrupted temporary
		response    kes.Error
		failed      *url.Error
	)
	if errors.As(err, &response) {
		return response.Status() >= 500 && response.Status() != http.StatusNotImplemented
	}
	_, noConnection := kes.IsConnError(err)
	return noConnection || errors.As(err, &failed) || errors.As(err, &interrupted)
}

// oneLine describes why a check has failed. It adds the HTTP status, which the
// SDK's error messages omit.
func oneLine(err error) string {
	text := strings.Join(strings.Fields(err.Error()), " ")
	var (
		response  kes.Error
		described mismatch
	)
	if errors.As(err, &response) && !errors.As(err, &described) {
		text += fmt.Sprintf(" (status %d)", response.Status())
	}
	return text
}

// A mismatch reports that a call did not fail with the expected error.
type mismatch struct {
	got  error
	want string
}

func (m mismatch) Error() string { return "got " + show(m.got) + ", want " + m.want }

func (m mismatch) Unwrap() error { return m.got }

// want returns nil if err is the SDK error target, and a mismatch otherwise.
func want(err error, target kes.Error) error {
	if errors.Is(err, target) {
		return nil
	}
	return mismatch{err, show(target)}
}

// wantStatus is like want, but compares only the HTTP status.
func wantStatus(err error, status int) error {
	var response kes.Error
	if errors.As(err, &response) && response.Status() == status {
		return nil
	}
	return mismatch{err, fmt.Sprintf("status %d", status)}
}

func show(err error) string {
	if err == nil {
		return "success"
	}
	var response kes.Error
	if errors.As(err, &response) {
		return fmt.Sprintf("%d %q", response.Status(), response.Error())
	}
	return err.Error()
}

// problems collects all faults of one response.
type problems []string

func (p *problems) unless(ok bool, format string, args ...any) {
	if !ok {
		*p = append(*p, fmt.Sprintf(format, args...))
	}
}

func (p problems) err() error {
	if len(p) == 0 {
		return nil
	}
	return errors.New(strings.Join(p, "; "))
}

// parallel calls fn with 0 to n-1 from the given number of goroutines and
// returns the first error. After an error it makes no more calls.
func parallel(n, workers int, fn func(i int) error) error {
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		next  int
		first error
	)
	take := func() (int, bool) {
		mu.Lock()
		defer mu.Unlock()
		if first != nil || next == n {
			return 0, false
		}
		next++
		return next - 1, true
	}
	for range min(workers, n) {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for {
				i, ok := take()
				if !ok {
					return
				}
				if err := fn(i); err != nil {
					mu.Lock()
					if first == nil {
						first = err
					}
					mu.Unlock()
				}
			}
		}()
	}
	wg.Wait()
	return first
}
