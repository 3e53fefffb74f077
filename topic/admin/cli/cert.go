package cli

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/internal/command/certdir"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/storage"
)

const certAbout = `
Cert manages the certificates of one cluster in a directory:

  {cli} cert init -members a,b,c [-hosts H,...]
      create the certificate authorities, the API token and the members' certificates
  {cli} cert add -members d | -clients mailer
      add members or clients; with -hosts, add host names to members
  {cli} cert renew [-token]
      renew all certificates; old and new certificates work together
  {cli} cert list
      list the certificates and when they expire

Copy the subdirectory members/NAME to each member, and pass it to the node with -cert-dir.
Copy clients/NAME to each client. To run commands against the cluster, pass the subdirectory
"operator" with -cert-dir. Never copy the subdirectory "authorities" to a node.

Members and clients load new files without a restart. Every step is safe to repeat.
`

func runCert(ctx context.Context, args []string, io console) error {
	var steps []command
	for _, step := range []string{"init", "add", "renew", "list"} {
		steps = append(steps, command{
			name: step,
			run: func(_ context.Context, args []string, io console) error {
				return runCertStep(step, args, io)
			},
		})
	}
	return runStep(ctx, args, newFlags("cert", certAbout, io), "init, add, renew or list", steps)
}

func runCertStep(step string, args []string, io console) error {
	f := newFlags("cert "+step, certAbout, io)
	dir := f.String("dir", "certs", "`directory` of the cluster's certificates")
	f.BoolVar(io.json, "json", false, "print JSON")
	change := certdir.Change{Init: step == "init", Renew: step == "renew", Valid: certdir.DefaultValid}
	var wanted certFlags
	switch step {
	case "init", "add":
		wanted.define(f)
	case "renew":
		f.BoolVar(&change.NewToken, "token", false, "also replace the API's token")
	}
	if step != "list" {
		cmdline.DurationVar(f.FlagSet, &change.Valid, "valid", change.Valid,
			"how long new certificates are valid; without this flag, a certificate never expires before the one that it replaces")
	}
	if err := f.parse(args, false); err != nil {
		return err
	}

	var err error
	change.Add, err = wanted.requests()
	switch {
	case err != nil:
		return err
	case *dir == "":
		return cmdline.Usagef("-dir is empty")
	case change.Valid < time.Minute || change.Valid > certdir.MaxValid:
		return cmdline.Usagef("-valid %s: want 1m to %s", units.FormatDuration(change.Valid), units.FormatDuration(certdir.MaxValid))
	case (step == "init" || step == "add") && len(change.Add) == 0:
		return cmdline.Usagef("-members or -clients is missing")
	}

	if !f.given("valid") {
		change.Valid = 0 // which keeps a later expiry
	}

	var entries []certdir.Entry
	if step == "list" {
		entries, err = certdir.List(*dir)
	} else {
		entries, err = certdir.Apply(*dir, change, time.Now())
	}
	if err != nil {
		return err
	}
	return f.show(entries, "%s", certTable(entries))
}

func certTable(entries []certdir.Entry) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CERTIFICATE\tSTATE\tUNTIL\tNAMES")
	for _, e := range entries {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", e.Path, e.State, e.Until.UTC().Format(time.DateOnly), strings.Join(e.Names, ","))
	}
	_ = table.Flush() // into memory
	return text.String()
}

// certFlags says whose certificates to create.
type certFlags struct {
	members, clients, hosts string
	shared                  bool
}

func (c *certFlags) define(f *flags) {
	f.StringVar(&c.members, "members", "", "`names` of members: name,...")
	f.StringVar(&c.clients, "clients", "", "user `names` of clients: name,...")
	f.StringVar(&c.hosts, "hosts", "", "further host `names` and IP addresses at which the API and the Kafka listener of -members are reached")
	f.BoolVar(&c.shared, "shared", false, "make one certificate for all of -members, in members/shared, as for a Kubernetes Secret")
}

var hostPattern = regexp.MustCompile(`^(\*\.)?[\w-]+(\.[\w-]+)*$`)

func (c *certFlags) requests() ([]certdir.Request, error) {
	members := cmdline.Split(c.members)
	clients := cmdline.Split(c.clients)
	hosts := cmdline.Split(c.hosts)

	if len(members) == 0 && (c.shared || len(hosts) > 0) {
		return nil, cmdline.Usagef("-hosts and -shared need -members")
	}
	for _, name := range slices.Concat(members, clients) {
		if storage.ValidateName(name) != nil {
			return nil, cmdline.Usagef("the name %q: want 1 to %d of A-Z a-z 0-9 . _ -", name, storage.MaxNameLength)
		}
	}
	for i, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			hosts[i] = ip.String()
		} else if !hostPattern.MatchString(host) {
			return nil, cmdline.Usagef("-hosts %q: want a host name or IP address, without a scheme or port", host)
		}
	}

	hosts = append(hosts, "localhost", "127.0.0.1", "::1")
	var requests []certdir.Request
	for _, name := range members {
		r := certdir.Request{Role: certdir.Members, Dir: name, Names: append([]string{name}, hosts...)}
		if c.shared {
			r.Dir = "shared"
		}
		requests = append(requests, r)
	}
	for _, name := range clients {
		requests = append(requests, certdir.Request{Role: certdir.Clients, Dir: name, Names: []string{name}})
	}
	return requests, nil
}
