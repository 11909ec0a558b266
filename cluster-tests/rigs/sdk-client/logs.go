package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/kms-go/kes"
)

// streamLimit is how long to wait for a log stream to open and for an event.
const streamLimit = 30 * time.Second

// opened calls open, which blocks until the server responds, with a timeout.
func opened[S any](ctx context.Context, open func(context.Context) (S, error), limit time.Duration) (S, error) {
	type result struct {
		stream S
		err    error
	}
	done := make(chan result, 1)
	go func() {
		stream, err := open(ctx)
		done <- result{stream, err}
	}()
	select {
	case r := <-done:
		return r.stream, r.err
	case <-time.After(limit):
		var none S
		return none, temporary{fmt.Errorf("the stream has not opened within %v", limit)}
	}
}

// checkAuditLog subscribes and checks the events of a key that is then created
// and deleted.
func checkAuditLog(ctx context.Context, e *env) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream, and the goroutine with it
	stream, err := opened(ctx, e.admin.AuditLog, streamLimit)
	if err != nil {
		return err
	}
	events := make(chan kes.AuditEvent)
	go func() {
		defer close(events)
		for stream.Next() {
			select {
			case events <- stream.Event():
			case <-ctx.Done():
				return
			}
		}
	}()

	name := e.fresh("audit")
	begin := time.Now()
	if err := e.create(ctx, e.admin, name); err != nil {
		return err
	}
	if err := e.auditEvent(events, "/v1/key/create/"+name, begin); err != nil {
		return err
	}
	begin = time.Now()
	if err := e.remove(ctx, e.admin, name); err != nil {
		return err
	}
	return e.auditEvent(events, "/v1/key/delete/"+name, begin)
}

func (e *env) auditEvent(events <-chan kes.AuditEvent, path string, begin time.Time) error {
	timeout := time.After(streamLimit)
	for {
		select {
		case event, ok := <-events:
			if !ok {
				return temporary{errors.New("the stream has ended")}
			}
			if event.APIPath != path {
				continue
			}
			var p problems
			p.unless(event.StatusCode == http.StatusOK, "code is %d", event.StatusCode)
			p.unless(event.ClientIdentity == e.opt.admin.Identity(), "identity is %q", event.ClientIdentity)
			p.unless(event.ClientIP != nil, "no ip")
			p.unless(event.Timestamp.Sub(begin).Abs() < clockTolerance, "time is %v", event.Timestamp)
			// The SDK reads nanoseconds. A request that writes takes more than one microsecond.
			p.unless(event.ResponseTime > time.Microsecond && event.ResponseTime < clockTolerance, "response time is %v", event.ResponseTime)
			if err := p.err(); err != nil {
				return fmt.Errorf("event of %s: %w", path, err)
			}
			return nil
		case <-timeout:
			return temporary{fmt.Errorf("no event of %s within %v", path, streamLimit)}
		}
	}
}

func checkErrorLogEvent(ctx context.Context, e *env) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go e.provoke(ctx)
	stream, err := opened(ctx, e.admin.ErrorLog, streamLimit)
	if err != nil {
		return err
	}
	received := make(chan bool, 1)
	go func() { received <- stream.Next() }()
	select {
	case ok := <-received:
		if !ok {
			return temporary{errors.New("the stream has ended")}
		}
		if stream.Message() == "" {
			return errors.New("an event without message")
		}
		return nil
	case <-time.After(streamLimit):
		return temporary{fmt.Errorf("no event within %v", streamLimit)}
	}
}

func checkErrorLogIdle(ctx context.Context, e *env) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := opened(ctx, e.admin.ErrorLog, streamLimit)
	if err != nil {
		return err
	}
	cancel()
	stream.Close()
	return nil
}

// provoke periodically causes errors for the server to log: a failed TLS
// handshake, and a request with invalid JSON.
func (e *env) provoke(ctx context.Context) {
	for {
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			return
		}
		e.breakHandshake()
		target := e.opt.servers[e.node] + "/v1/key/encrypt/interop-" + e.id
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, target, strings.NewReader("this is no JSON"))
		if err != nil {
			return
		}
		if resp, err := e.admin.HTTPClient.Do(req); err == nil {
			resp.Body.Close()
		}
	}
}

func (e *env) breakHandshake() {
	u, err := url.Parse(e.opt.servers[e.node])
	if err != nil {
		return
	}
	host := u.Host
	if u.Port() == "" {
		host = net.JoinHostPort(u.Hostname(), "443")
	}
	conn, err := net.DialTimeout("tcp", host, time.Second)
	if err != nil {
		return
	}
	defer conn.Close()
	fmt.Fprint(conn, "this is no TLS handshake\r\n\r\n")
	conn.SetReadDeadline(time.Now().Add(time.Second))
	conn.Read(make([]byte, 64)) // wait until the server has rejected the handshake
}
