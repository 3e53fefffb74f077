package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/internal/daemon"
	"github.com/stelelog/stele/topic/admin"
)

const nodeAbout = `
Node runs one node until SIGTERM or Ctrl-C; a second one aborts. All nodes get
the same -peers, and the cluster is founded when all of them were up once.

With -join in place of -peers a node with an empty directory becomes a member of
a cluster that runs. Started again, it is still the one that it became. If all
nodes have -join, such as one DNS name, they wait until init creates the cluster.

Without a token or -insecure, -http serves only probes and metrics.

Without -join and -peers it is one of three nodes on this machine: run it three times, with
-name a, b and c. Exit status: 0 after a clean stop; 1 if the node failed or was
aborted, and the last line says why; 2 if the command line makes no sense; 3 if
the node is no member any more, and 4 if a forced recovery left it behind: it takes
part again only with an empty directory; 6 if the plan of a forced recovery, which
includes the node, is to be applied to its directory: see recover, and do not empty
that directory, as it may hold what no other node has.
`

func parseNode(args []string, io console) (*daemon.Flags, error) {
	f := newFlags("node", nodeAbout, io)
	n := &daemon.Flags{
		Config:   stele.Config{Cluster: "example"},
		Admin:    admin.Config{Token: io.token, Insecure: io.insecure},
		Peers:    daemon.LocalPeers,
		DataRoot: io.name + "-data",
		Audit:    !io.insecure,
	}
	finish := n.Define(f.FlagSet)
	if err := f.parse(args, false); err != nil {
		return nil, err
	}
	return n, finish()
}

// runJoin is node, of which it expects -join.
func runJoin(ctx context.Context, args []string, io console) error {
	asks := func(a string) bool {
		flag, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(a, "-"), "-"), "=")
		return strings.HasPrefix(a, "-") && (flag == "join" || flag == "h" || flag == "help")
	}
	if !slices.ContainsFunc(args, asks) {
		return cmdline.Usagef("-join is missing: addresses of nodes of the running cluster")
	}
	return runNode(ctx, args, io)
}

// runNode is the only command that stays.
func runNode(ctx context.Context, args []string, io console) error {
	n, err := parseNode(args, io)
	if err != nil {
		return err
	}

	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)

	d, err := daemon.Start(ctx, n, io.err, n.Archive.Restore.Unready())
	if err != nil {
		return err
	}

	lifetime, fail := context.WithCancel(ctx)
	prepared := make(chan error, 1)
	go func() {
		err := d.Prepare(lifetime, nil)
		if lifetime.Err() != nil {
			err = nil
		} else if err != nil {
			fail()
		}
		prepared <- err
	}()

	err = d.Watch(lifetime, signals)
	if ctx.Err() != nil && n.Config.Disposable { // the caller's way to ask for a stop
		d.WaitToStop(lifetime, signals)
	}

	fail()
	err = errors.Join(err, <-prepared)
	return errors.Join(err, d.Stop(signals))
}
