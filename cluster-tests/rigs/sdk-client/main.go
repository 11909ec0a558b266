// Command sdk-client checks a server through the official Go SDK. See README.md
// for how to run it.
package main

import (
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/minio/kms-go/kes"
)

// options is the parsed command line.
type options struct {
	servers       []string
	admin         kes.APIKey
	app           kes.APIKey // nil without -app-key
	other         kes.APIKey // belongs to no policy; generated without -other-key
	appPrefix     string
	policy        string // empty without -policy
	ca            *x509.CertPool
	outages       time.Duration
	deleteVisible time.Duration
	listingKeys   int
	rounds        int
	run           *regexp.Regexp
	verbose       bool
}

func main() {
	opt, err := parse(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "sdk-client:", err)
		os.Exit(2)
	}
	e, err := newEnv(opt)
	if err != nil {
		fmt.Fprintln(os.Stderr, "sdk-client:", err)
		os.Exit(2)
	}
	if failed := e.runAll(checks); failed > 0 {
		os.Exit(1)
	}
}

func parse(args []string) (opt options, err error) {
	var servers, admin, app, other, ca, run string
	fs := flag.NewFlagSet("sdk-client", flag.ContinueOnError)
	fs.StringVar(&servers, "server", "", "comma-separated `endpoints` of one deployment (required)")
	fs.StringVar(&admin, "admin-key", "", "API `key` of the server's admin identity (required)")
	fs.StringVar(&app, "app-key", "", "API `key` of an identity that -policy limits to keys named -app-prefix*")
	fs.StringVar(&opt.appPrefix, "app-prefix", "my-app", "`prefix` of the key names that -app-key may use")
	fs.StringVar(&opt.policy, "policy", "", "`name` of a policy of the server, the one of -app-key if that is given")
	fs.StringVar(&other, "other-key", "", "API `key` of an identity unknown to the server (default: a new one)")
	fs.StringVar(&ca, "ca", "", "PEM `file` to verify the server's certificate with (default: no verification)")
	fs.DurationVar(&opt.outages, "outages", 0, "servers are stopped and restarted during the run: repeat a request that got no response or a 5xx for up to this `time`")
	fs.DurationVar(&opt.deleteVisible, "delete-visible", 0, "also check that a delete on one endpoint takes effect on the others within this `time`")
	fs.IntVar(&opt.listingKeys, "listing-keys", 1500, "`number` of keys for the check of a long listing")
	fs.IntVar(&opt.rounds, "rounds", 1, "`number` of times to run all checks")
	fs.StringVar(&run, "run", "", "run only the checks whose name matches this `regexp`")
	fs.BoolVar(&opt.verbose, "v", false, "print timings and request counts to standard error")
	if err := fs.Parse(args); err != nil {
		return opt, err
	}
	if fs.NArg() > 0 {
		return opt, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}

	for s := range strings.SplitSeq(servers, ",") {
		s = strings.TrimSuffix(strings.TrimSpace(s), "/")
		if u, err := url.Parse(s); err != nil || u.Scheme != "https" || u.Host == "" {
			return opt, fmt.Errorf("-server: %q is not an https:// endpoint", s)
		}
		opt.servers = append(opt.servers, s)
	}
	if admin == "" {
		return opt, errors.New("-admin-key is required")
	}
	if opt.admin, err = kes.ParseAPIKey(admin); err != nil {
		return opt, fmt.Errorf("-admin-key: %w", err)
	}
	if app != "" {
		if opt.app, err = kes.ParseAPIKey(app); err != nil {
			return opt, fmt.Errorf("-app-key: %w", err)
		}
	}
	if other != "" {
		opt.other, err = kes.ParseAPIKey(other)
	} else {
		opt.other, err = kes.GenerateAPIKey(nil)
	}
	if err != nil {
		return opt, fmt.Errorf("-other-key: %w", err)
	}
	if ca != "" {
		pem, err := os.ReadFile(ca)
		if err != nil {
			return opt, fmt.Errorf("-ca: %w", err)
		}
		opt.ca = x509.NewCertPool()
		if !opt.ca.AppendCertsFromPEM(pem) {
			return opt, fmt.Errorf("-ca: no certificate in %s", ca)
		}
	}
	if opt.run, err = regexp.Compile(run); err != nil {
		return opt, fmt.Errorf("-run: %w", err)
	}
	return opt, nil
}
