package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/node/discovery"
	"github.com/stelelog/stele/internal/node/startup"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/admin"
)

// LocalPeers is a value of -peers for three nodes on this machine, and LocalHTTP lists their APIs.
const (
	LocalPeers = "a=127.0.0.1:7101@127.0.0.1:8101,b=127.0.0.1:7102@127.0.0.1:8102,c=127.0.0.1:7103@127.0.0.1:8103"
	LocalHTTP  = "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103"
)

// joinHTTP is the default of -http for a node that joins. The stele command tries it by default.
const joinHTTP = "127.0.0.1:8101"

// Flags is the command line of a node. What is set before Define is the default.
type Flags struct {
	Config stele.Config
	// Admin configures the API. Without Token, Authenticate or Insecure, only the probes and
	// metrics are served.
	Admin       admin.Config
	Peers       string // the value of -peers; unused if Config.InitialMembers is set and the flag is not
	DataRoot    string // holds the default data directory, which has the node's name
	HTTP        string // the API's address
	TLS         *tls.Config
	Audit       bool
	Level       zapcore.Level
	StopTimeout time.Duration
	StopDelay   time.Duration // for which it serves after a signal while /ready fails
	StopWait    time.Duration // limit of the wait for stele.Node.WaitToStop after a signal; 0 skips it
	DrainTime   time.Duration // how long the program may work between WaitToStop and Stop
	Archive     ArchiveFlags
	Env         func(name string) (value string, set bool) // os.LookupEnv if nil
	rules       *rulesFile                                 // nil without -rules-file
	apiCert     *apiCert                                   // nil without HTTPS
	tokenFile   *cmdline.File
	kafka       kafkaFlags
}

// Define defines the flags. After they are parsed, finish checks them, reads the files that they
// name and completes n. It returns a *cmdline.UsageError for an invalid command line.
func (n *Flags) Define(f *flag.FlagSet) (finish func() error) {
	c := &n.Config
	f.StringVar(&c.Name, "name", c.Name,
		"`name` of this node: a name in -peers, or with -join any unique name (default with -join: the machine's name)")
	f.StringVar(&c.Cluster, "cluster", c.Cluster, "`name` of the cluster; nodes with a different cluster name are refused")
	f.StringVar(&c.Dir, "dir", c.Dir, "data `directory` of this node (default "+n.DataRoot+"/NAME)")
	f.StringVar(&c.Listen, "listen", c.Listen,
		"`address` to listen on for the other nodes (default: this node's address in -peers, or -advertise)")
	f.StringVar(&n.HTTP, "http", n.HTTP, "`address` of the HTTP API (default: the address after @ in -peers; with -join, "+joinHTTP+")")
	f.StringVar(&c.Advertise, "advertise", c.Advertise,
		"`address` at which other nodes reach this node (default: its address in -peers; "+
			"with -join, the -listen address or the machine's address)")
	join := f.String("join", strings.Join(c.Join, ","),
		"join the cluster at these comma-separated node `addresses` (not HTTP addresses); a DNS name may resolve to several nodes")
	f.BoolVar(&c.Observer, "observer", c.Observer, "join as an observer, which holds partitions but never votes on the metadata")
	f.BoolVar(&c.Disposable, "disposable", c.Disposable,
		"declare that the disk may be lost when the process ends, "+
			"so the node moves its replicas and its vote to other nodes before it stops; requires -stop-wait")
	f.Uint64Var(&c.MaxVersion, "max-version", c.MaxVersion,
		"highest cluster `version` to allow, so that a rollback stays possible; 0 allows the newest")
	f.StringVar(&n.Peers, "peers", n.Peers,
		"all initial `members`, including this node, the same on all nodes: name=addr[@http-addr],...\n")

	level := f.String("log", n.Level.String(), "`level` of the log: debug, info, warn or error")
	f.BoolVar(&c.TrustClock, "trust-clock", c.TrustClock,
		"assume that the clock is correct at startup, so that a single node's downtime counts towards TTLs and retention at once; "+
			"for containers on a host with a synchronized clock")
	f.BoolVar(&n.Audit, "audit", n.Audit, "log who changes or reads data through the API, at level info")
	cmdline.DurationVar(f, &c.DeleteGrace, "delete-grace", c.DeleteGrace,
		"how long a topic that is deleted through this node can be undeleted, unless delete -grace says otherwise; "+
			"0 takes the longest value of the members, and makes deletion permanent if none has one")
	cmdline.DurationVar(f, &c.EraseWithin, "erase-within", c.EraseWithin,
		"time within which deleted and expired data is erased from disk, the same on all nodes; 0 means no limit")
	f.Func("accept-problems", "space-separated `problems` that should not fail the health command or raise an alert, "+
		"such as jobs_waiting,topic=reports,queue=nightly", func(list string) error {
		c.AcceptedProblems = slices.Concat(c.AcceptedProblems, strings.Fields(list))
		return nil
	})
	f.StringVar(&c.Zone, "zone", c.Zone, "`name` of this node's rack or availability zone; replicas are spread over zones")
	rebuildAfter := c.RebuildAfter
	cmdline.DurationVar(f, &c.RebuildAfter, "rebuild-after", cmp.Or(c.RebuildAfter, 15*time.Minute),
		"how long a node is dead before its replicas are rebuilt elsewhere; if unset, 20s for a disposable node; negative disables it")
	c.RebuildAfter = rebuildAfter // the default is only for the help: as a setting, it would also hold for disposable nodes
	cmdline.BytesVar(f, &c.CopyRate, "copy-rate",
		"maximum `bytes` per second, in each direction, for moving and repairing replicas; 0 means 64MiB")
	cmdline.DurationVar(f, &n.StopTimeout, "stop-timeout", cmp.Or(n.StopTimeout, 10*time.Second),
		"how long a clean stop may take before it becomes an abort")
	cmdline.DurationVar(f, &n.StopWait, "stop-wait", n.StopWait,
		"after a stop signal, how long to keep serving until the node can stop without the loss of a majority, "+
			"or with -disposable until its replicas have moved; a second signal ends the wait")
	cmdline.DurationVar(f, &n.StopDelay, "stop-delay", n.StopDelay,
		"how long to keep serving after a stop signal while /ready fails, so that load balancers notice; -stop-wait starts afterwards")
	f.IntVar(&c.MemoryPercent, "memory-percent", c.MemoryPercent,
		"memory budget as a `percentage` of the container's limit or GOMEMLIMIT; 0 means a fixed 512 MiB")

	defineRequireJSON(f, c)
	n.kafka.define(f)
	secure := n.defineSecurity(f)
	archive := n.Archive.define(f)
	restrict := n.defineRoles(f)

	return func() (err error) {
		c.Join = cmdline.Split(*join)
		joins := len(c.Join) > 0 || c.Discover != nil
		if joins {
			c.Name = cmp.Or(c.Name, discovery.MachineName())
		}
		if c.Name == "" {
			return cmdline.Usagef("-name is missing: one of the names in -peers, or with -join a new one")
		}
		if n.Level, err = zapcore.ParseLevel(*level); err != nil {
			return cmdline.Usagef("-log %q: want debug, info, warn or error", *level)
		}
		if err := cmp.Or(secure(), restrict(), archive()); err != nil {
			return err
		}
		if err := cmp.Or(n.checkUnusedCredentials(), n.completeKafka()); err != nil {
			return err
		}

		switch {
		case !joins:
			err = n.completeInitial(cmdline.Given(f, "peers"))
		case cmdline.Given(f, "peers") && len(c.Join) == 0:
			err = cmdline.Usagef("-peers: this program discovers its cluster, which `stele init` creates")
		case cmdline.Given(f, "peers"):
			err = cmdline.Usagef("-join and -peers: a cluster is joined, or founded")
		default:
			err = n.completeJoin()
		}
		if err != nil {
			return err
		}

		return n.complete()
	}
}

// defineRequireJSON defines the flag that adds to config.Validate.
func defineRequireJSON(f *flag.FlagSet, config *stele.Config) {
	f.Func("require-json", "refuse records for these `topics` whose value is not JSON: name,...", func(s string) error {
		topics := strings.Split(s, ",")
		next := config.Validate
		config.Validate = func(ctx context.Context, topic string, r stele.Record) error {
			switch {
			case r.Value != nil && slices.Contains(topics, topic) && !json.Valid(r.Value):
				return errors.New("the value is not JSON")
			case next != nil:
				return next(ctx, topic, r)
			}
			return nil
		}
		return nil
	})
}

// completeJoin fills in the defaults of a node that joins.
func (n *Flags) completeJoin() error {
	c := &n.Config
	if c.Advertise == "" && c.Listener == nil && c.Transport == nil {
		if c.Advertise = discovery.MachineAddr(context.Background(), c.Listen, c.Join, c.Dialer != nil); c.Advertise == "" {
			return cmdline.Usagef("-advertise is missing: the address at which the others reach this node, or -listen :PORT")
		}
	}

	c.InitialMembers = nil
	n.HTTP = cmp.Or(n.HTTP, joinHTTP)
	n.Admin.Peers = []admin.Peer{{Name: c.Name, Addr: c.Advertise, HTTP: n.HTTP}}
	return nil
}

// completeInitial fills in what follows from -peers. The library checks names and addresses.
func (n *Flags) completeInitial(given bool) error {
	c := &n.Config
	var peers []admin.Peer
	for _, p := range c.InitialMembers {
		peers = append(peers, admin.Peer{Name: p.Name, Addr: p.Addr})
	}
	if given || peers == nil {
		peers = nil
		c.InitialMembers = nil
		for item := range strings.SplitSeq(n.Peers, ",") {
			name, addr, ok := strings.Cut(strings.TrimSpace(item), "=")
			if !ok {
				return cmdline.Usagef("-peers: %q is not name=host:port or name=host:port@http-host:port", item)
			}
			addr, http, _ := strings.Cut(addr, "@")
			peers = append(peers, admin.Peer{Name: name, Addr: addr, HTTP: http})
			c.InitialMembers = append(c.InitialMembers, stele.Peer{Name: name, Addr: addr})
		}
	}

	var names []string
	for _, p := range peers {
		names = append(names, p.Name)
	}
	i := slices.Index(names, c.Name)
	if i < 0 {
		return cmdline.Usagef("-name %s is not one of -peers (%s)", c.Name, strings.Join(names, ", "))
	}
	if c.Advertise != "" && c.Advertise != peers[i].Addr {
		return cmdline.Usagef("-advertise %s: -peers has %s for %s, and the others dial that", c.Advertise, peers[i].Addr, c.Name)
	}
	n.HTTP = cmp.Or(n.HTTP, peers[i].HTTP)
	if n.HTTP == "" {
		return cmdline.Usagef("-http is missing: the address of this node's HTTP API, or name=addr@http-addr in -peers")
	}

	n.Admin.Peers = peers
	return nil
}

// complete checks what all nodes have.
func (n *Flags) complete() error {
	addr, scheme, err := cmdline.HTTPAddr(n.HTTP)
	switch n.HTTP = addr; {
	case err != nil:
		return err
	case strings.Contains(addr, "/"):
		return cmdline.Usagef("-http: want an address to listen on, without a path")
	case scheme != "" && (scheme == "https") != (n.TLS != nil):
		return cmdline.Usagef("-http: the API is https:// with -http-cert and -http-key, and http:// without")
	case n.StopTimeout <= 0:
		return cmdline.Usagef("-stop-timeout %v: want more than 0", n.StopTimeout)
	case n.Config.Disposable && n.StopWait <= 0:
		return cmdline.Usagef("-disposable requires -stop-wait: the time that a stop has to hand over this node's data, such as 10m")
	case n.Config.MaxVersion != 0 && (n.Config.MaxVersion < metastore.OldestVersion || n.Config.MaxVersion > metastore.NewestVersion):
		return cmdline.Usagef("-max-version %d: want %s", n.Config.MaxVersion, startup.MaxVersions)
	}
	for i, p := range n.Admin.Peers {
		if addr, _, err := cmdline.HTTPAddr(p.HTTP); err == nil {
			n.Admin.Peers[i].HTTP = addr
		}
	}
	n.Config.Dir = cmp.Or(n.Config.Dir, filepath.Join(n.DataRoot, n.Config.Name))
	return nil
}
