package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// options holds the flags of the command line or of one line of a plan.
type options struct {
	cell                        result.Cell // the fields that are not lists
	subjects                    string
	sizes, partitions, inflight intList
	reps, retries               int
	timeout, hold               time.Duration
	quiet                       float64
	json, list                  bool
	continues                   bool

	dir, imageDir, out, lock, plan, preset, profile, child string
}

func defaultOptions() options {
	return options{
		cell: result.Cell{
			Mode:      "produce",
			Nodes:     3,
			Batch:     1,
			Durable:   true,
			Encrypted: true,
			LoadBytes: 256 * mib,
			Rate:      10_000,
			Warmup:    10 * time.Second,
			Duration:  10 * time.Second,
		},
		subjects:   "stele,nats-tcp,dragonboat-tcp,hraft-tcp,etcd-grpc",
		sizes:      intList{1024},
		partitions: intList{1},
		inflight:   intList{1},
		reps:       3,
		retries:    2,
		timeout:    290 * time.Second,
		hold:       200 * time.Second,
		quiet:      15,
		dir:        filepath.Join(os.TempDir(), "versus"),
	}
}

func (o *options) flags() *flag.FlagSet {
	f := flag.NewFlagSet("versus", flag.ContinueOnError)
	c := &o.cell

	f.StringVar(&c.Mode, "mode", c.Mode, "one of "+names(modes))
	f.StringVar(&o.subjects, "subjects", o.subjects, "all, or a list of "+names(subjects))
	f.Var(&o.sizes, "value-size", "`list` of value sizes in bytes")
	f.Var(&o.partitions, "partitions", "`list` of partition counts")
	f.Var(&o.inflight, "inflight", "`list` of writes in flight over all partitions; workers in queue mode; readers in watch and tail modes")
	f.Var(&o.inflight, "producers", "alias of -inflight `list`")

	f.DurationVar(&c.Warmup, "warmup", c.Warmup, "time before measuring")
	f.DurationVar(&c.Duration, "duration", c.Duration, "time to measure")
	f.BoolVar(&c.Durable, "durable", c.Durable, "sync on a quorum before acknowledging")
	f.BoolVar(&c.Encrypted, "encrypt", c.Encrypted, "give Stele a secret, and the peers mutual TLS")
	f.IntVar(&c.Batch, "batch", c.Batch, "records per write; per acknowledgement in group and queue modes")
	f.IntVar(&c.PeerBatch, "peer-batch", c.PeerBatch,
		"in produce mode, `records` per write of all subjects but Stele, with as many records in flight")
	f.IntVar(&c.DiskLimit, "disk-limit", c.DiskLimit, "limit the disk to this many `MB/s` for all nodes together; needs root")
	f.BoolVar(&c.Sync, "sync", c.Sync,
		"use blocking writes even if the subject can pipeline; in queue mode, receive and acknowledge in separate calls")
	f.StringVar(&c.Values, "values", c.Values, "json for values that compress; by default they are random bytes")
	f.StringVar(&c.Codec, "codec", c.Codec, "compression of Stele's producers: "+names(codecs))
	f.IntVar(&c.Arrivals, "arrivals", c.Arrivals,
		"in "+strings.Join(arrivalModes, ", ")+" modes, make this many independent `calls` per second instead of keeping -inflight")
	f.IntVar(&c.Keys, "keys", c.Keys, "in put, cas, get and rebuild modes, first fill the store with this `number` of keys, and use random ones")
	f.IntVar(&c.Writes, "writes", c.Writes, "in get mode with -keys, the `percent` of the calls that are puts")
	f.IntVar(&c.Prefetch, "prefetch", c.Prefetch, "in queue, transact-work, commit and backlog modes, the `jobs` that each of Stele's nodes may lease ahead")
	f.IntVar(&c.Tenants, "tenants", c.Tenants, "in backlog mode, the `number` of Stele's tenants, whose limits never bind")
	f.BoolVar(&c.Ordered, "ordered", c.Ordered, "in backlog mode, give Stele's queue OrderByKey and each job its own key")
	f.DurationVar(&c.Delay, "delay", c.Delay, "one-way delay between nodes")
	f.BoolVar(&c.Client, "client", c.Client,
		"in "+strings.Join(clientModes, ", ")+" modes, make the calls from a client, whose links also have -delay")
	f.BoolVar(&c.Stale, "stale", c.Stale, "in get mode, ask one replica instead of a quorum, as JetStream always does")
	f.IntVar(&c.Nodes, "nodes", c.Nodes, "number of nodes and replicas")
	f.Int64Var(&c.LoadBytes, "load-bytes", c.LoadBytes, "size of the backlog, in modes that have one")
	f.IntVar(&c.Rate, "rate", c.Rate, "records per second in latency and coldread modes")

	f.IntVar(&o.reps, "reps", o.reps, "runs of each cell")
	f.DurationVar(&o.timeout, "timeout", o.timeout, "time limit of a run")
	f.Float64Var(&o.quiet, "quiet", o.quiet, "mark a run as noisy if other processes use over this `percent` of the CPUs; 0 disables")
	f.IntVar(&o.retries, "retries", o.retries, "times to repeat a noisy run; if not 0, also wait up to a minute for a quiet machine")

	f.BoolVar(&o.json, "json", o.json, "print a JSON line for each run instead of a summary")
	f.StringVar(&o.out, "out", o.out, "append a JSON line for each run to `file`")
	f.StringVar(&o.dir, "dir", o.dir, "`directory` for temporary data")
	f.StringVar(&o.imageDir, "image-dir", o.imageDir, "`directory` for the contents of a limited disk, instead of -dir")
	f.StringVar(&o.lock, "lock", o.lock, "lock `file` during runs")
	f.DurationVar(&o.hold, "hold", o.hold, "release the lock between runs after this time")

	f.StringVar(&o.plan, "plan", o.plan, "run each line of flags in `file`")
	f.StringVar(&o.preset, "preset", o.preset, "run these `parts` of -plan, or all; without -plan, of goals.plan, whose lines other flags override")
	f.BoolVar(&o.continues, "continue", o.continues, "in a plan, keep the process and the keys of each subject's previous line")
	f.BoolVar(&o.list, "list", o.list, "print the parts with their estimated times, and exit")
	f.StringVar(&o.profile, "cpuprofile", o.profile, "write a CPU profile of the last run to `file`")
	f.StringVar(&o.child, "child", o.child, "internal: run the `cells` given as JSON")
	return f
}

// with returns o with args applied.
func (o options) with(args []string) (options, error) {
	f := o.flags()
	f.SetOutput(io.Discard)
	err := f.Parse(args)
	if err == nil && f.NArg() > 0 {
		err = fmt.Errorf("unexpected argument %q", f.Arg(0))
	}
	return o, err
}

// cells returns the runs that o describes. Subjects alternate within each repetition,
// so that a slow period of the machine affects them alike.
func (o options) cells() ([]result.Cell, error) {
	list := strings.Split(o.subjects, ",")
	if !o.cell.HasSubject() {
		list = []string{o.cell.Mode}
	} else if o.subjects == "all" {
		list = slices.Sorted(maps.Keys(subjects))
	}
	if err := atLeast("reps", o.reps, 1); err != nil {
		return nil, err
	}
	var cells []result.Cell
	c := o.cell
	for _, c.ValueSize = range o.sizes {
		for _, c.Partitions = range o.partitions {
			for _, c.Inflight = range o.inflight {
				for c.Rep = range o.reps {
					for _, c.Subject = range list {
						if err := validate(c); err != nil {
							return nil, err
						}
						cells = append(cells, c)
					}
				}
			}
		}
	}
	return cells, nil
}

func validate(c result.Cell) error {
	if modes[c.Mode] == nil {
		return fmt.Errorf("-mode is %q, want one of %s", c.Mode, names(modes))
	}
	if subjects[c.Subject] == nil && c.HasSubject() {
		return fmt.Errorf("-subjects has %q, want any of %s", c.Subject, names(subjects))
	}
	if c.PeerBatch > 0 && (c.Mode != "produce" || c.Batch != 1 || c.Inflight%c.PeerBatch != 0) {
		return fmt.Errorf("-peer-batch is %d, want a divisor of -inflight, with -mode produce and -batch 1", c.PeerBatch)
	}

	switch _, known := codecs[c.Codec]; {
	case c.Codec != "" && !known:
		return fmt.Errorf("-codec is %q, want one of %s", c.Codec, names(codecs))
	case c.Values != "" && c.Values != "json":
		return fmt.Errorf("-values is %q, want json or nothing", c.Values)
	case c.Client && c.HasSubject() && !slices.Contains(clientModes, c.Mode):
		return fmt.Errorf("-mode is %q, want one of %s with -client", c.Mode, strings.Join(clientModes, ", "))
	case c.Writes != 0 && (c.Writes < 0 || c.Writes > 100 || c.Mode != "get" || c.Keys == 0):
		return fmt.Errorf("-writes is %d, want 0 to 100, with -mode get and -keys", c.Writes)
	case c.Prefetch > 0 && c.Mode == "queue" && (c.Batch != 1 || c.Sync):
		return fmt.Errorf("-prefetch is %d, want neither -batch nor -sync with -mode queue", c.Prefetch)
	case (c.Tenants != 0 || c.Ordered) && (c.Tenants < 0 || c.Mode != "backlog" || c.Subject != "stele" || c.Partitions != 1):
		return fmt.Errorf("-tenants is %d and -ordered is %v, want them only with -mode backlog, -subjects stele and -partitions 1", c.Tenants, c.Ordered)
	case c.Stale && c.Mode == "get" && strings.HasPrefix(c.Subject, "etcd"):
		return fmt.Errorf("-subjects has %q, want Stele or NATS with -stale", c.Subject)
	case c.Arrivals > 0 && (!slices.Contains(arrivalModes, c.Mode) || c.Batch != 1 || c.PeerBatch > 0):
		return fmt.Errorf("-arrivals is %d, want no batching and a -mode of %s", c.Arrivals, strings.Join(arrivalModes, ", "))
	}

	var forMode error
	switch c.Mode {
	case "latency", "coldread", "watch", "tail", "commit":
		forMode = atLeast("value-size", c.ValueSize, 8) // holds a timestamp or a number
	case "resize", "grown":
		if c.Nodes != 1 || c.Partitions != 1 || c.Delay != 0 {
			forMode = fmt.Errorf("-mode is %s, want -nodes 1 and -partitions 1 with it, and no -delay", c.Mode)
		}
	case "transact", "transact-work":
		forMode = errors.Join(atLeast("value-size", c.ValueSize, 8), atLeast("partitions", c.Partitions, 2))
	case "queue":
		forMode = atLeast("inflight", c.Inflight, c.Partitions)
	case "failover", "idle-failover", "handover":
		forMode = atLeast("nodes", c.Nodes, 3)
	}

	return errors.Join(forMode,
		atLeast("value-size", c.ValueSize, 1), atLeast("partitions", c.Partitions, 1), atLeast("inflight", c.Inflight, 1),
		atLeast("nodes", c.Nodes, 1), atLeast("batch", c.Batch, 1), atLeast("rate", c.Rate, 1),
		atLeast("peer-batch", c.PeerBatch, 0), atLeast("disk-limit", c.DiskLimit, 0),
		atLeast("arrivals", c.Arrivals, 0), atLeast("delay", c.Delay, 0), atLeast("keys", c.Keys, 0), atLeast("prefetch", c.Prefetch, 0),
		atLeast("warmup", c.Warmup, 0), atLeast("duration", c.Duration, time.Millisecond))
}

func atLeast[T int | time.Duration](flag string, value, least T) error {
	if value < least {
		return fmt.Errorf("-%s is %v, want at least %v", flag, value, least)
	}
	return nil
}

func names[V any](m map[string]V) string { return strings.Join(slices.Sorted(maps.Keys(m)), ", ") }

// An intList is a flag of comma-separated integers.
type intList []int

func (l *intList) String() string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint([]int(*l)), "[]"), " ", ",")
}

func (l *intList) Set(s string) error {
	*l = nil
	for field := range strings.SplitSeq(s, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(field))
		if err != nil {
			return err
		}
		*l = append(*l, n)
	}
	return nil
}
