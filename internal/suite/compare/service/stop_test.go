//go:build integration

package service

import (
	"context"
	"errors"
	"flag"
	"net/http"
	"reflect"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/archive"
)

const (
	// drain is how long the jobs of a service may continue after its signal.
	drain = 6 * time.Second
	// handOver is how long a disposable member may wait before it stops.
	handOver = 20 * time.Second
)

// openStore registers the archive's store, which takes 20 ms for a request.
func (c *cluster) openStore() {
	store := new(bucket.Memory)
	store.SetFault(func(_ context.Context, _ bucket.Request, do func() error) error {
		time.Sleep(20 * time.Millisecond)
		if c.storeIsDown.Load() {
			return bucket.ErrDown
		}
		return do()
	})
	archive.Register("compare", func(context.Context, string) (archive.Store, error) { return store, nil })
}

// startDaemon makes a member archive and stop as it would under service.Run, if the scenario has an archive.
//
// service.Run itself opens its own node and a real socket, which would stop virtual time. A release cannot gain
// a constructor for an open node, so this sets the private fields of its daemon.
func (c *cluster) startDaemon(member int) {
	if !c.archive {
		return
	}

	flags := new(daemon.Flags)
	flags.Config.Disposable = c.disposable
	flags.StopTimeout = c.stopTimeout
	if c.disposable {
		flags.StopWait = handOver
	}
	if field := reflect.ValueOf(flags).Elem().FieldByName("DrainTime"); field.IsValid() { // releases up to 0.9.0 lack it
		field.SetInt(int64(drain))
	}

	set := flag.NewFlagSet("", flag.ContinueOnError)
	finish := flags.Define(set)
	require.NoError(c.t, set.Parse([]string{"-name", "a", "-peers", "a=unused:1@unused:2", "-archive", "compare://"}))
	require.NoError(c.t, finish())

	d := &daemon.Daemon{Node: c.Node(member), Log: c.logger()}
	if d.Log == nil {
		d.Log = zap.NewNop()
	}
	api, err := admin.New(d.Node, admin.Config{Insecure: true})
	require.NoError(c.t, err)

	setPrivate(d, "flags", flags)
	setPrivate(d, "admin", api)
	setPrivate(d, "server", new(http.Server))
	setPrivate(d, "stopKafka", func() {})

	c.daemons[member] = d
	c.running.Go(func() { _ = d.Prepare(c.ctx, nil) }) // it fails only if the node ends first
}

func setPrivate[T any](d *daemon.Daemon, name string, value T) {
	field := reflect.ValueOf(d).Elem().FieldByName(name)
	reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(reflect.ValueOf(value))
}

// shutDown stops a process as a deploy does, and sends the result. The process gets no further requests.
func (c *cluster) shutDown(machine int) <-chan error {
	p := c.process(machine)
	if p != nil {
		p.stopping.Store(true)
	}

	node := c.nodeOf(machine)
	feature := "shutdown"
	stop := func() error { return c.stopNode(node, machine) }
	if d := c.daemons[machine]; d != nil && machine < c.members { // a member that has joined has a client's number
		feature = "service-stop"
		stop = func() error { return c.stopService(d, p) }
	}

	result := make(chan error, 1)
	c.running.Go(func() {
		c.ledger.call(feature, func(int) error {
			err := stop()
			c.t.Logf("%s of %s: %v", feature, c.nameOf(machine), err)
			result <- err
			return err
		})
	})
	return result
}

// stopNode is the stop of a program that opens its own node. Its workers run until the node closes.
func (c *cluster) stopNode(node *stele.Node, machine int) error {
	wait := 5 * time.Second
	if c.disposable && machine < c.members {
		wait = handOver
	}

	ctx, cancel := context.WithTimeout(c.ctx, wait)
	defer cancel()
	return node.Shutdown(ctx)
}

// stopService takes the steps of service.Run. p is nil on a member that only holds data.
func (c *cluster) stopService(d *daemon.Daemon, p *process) (err error) {
	d.WaitToStop(c.ctx, nil)

	if p != nil {
		if s := p.service.Load(); s != nil {
			ctx, cancel := context.WithTimeout(c.ctx, drain+4*time.Second)
			defer cancel()
			err = s.Stop(ctx)
		}
		p.cancel()
	}
	return errors.Join(err, d.Stop(nil))
}

// stopSteps stops a machine, and restarts it at the end of an event, or as soon as it has stopped.
func (c *cluster) stopSteps(e event, machine int) []step {
	var result <-chan error
	restart := func() {
		if result == nil { // it has been restarted
			return
		}

		// A disposable member that has handed over is no longer a member.
		if c.disposable && machine < c.members && len(result) > 0 && <-result == nil {
			c.Wipe(machine)
		}
		result = nil
		c.restart(machine)
	}

	steps := []step{{0, func() { result = c.shutDown(machine) }}, {e.length, restart}}
	for at := time.Duration(0); c.restartsAtOnce && at < e.length; at += time.Second / 2 {
		steps = append(steps, step{at, func() {
			if len(result) > 0 {
				restart()
			}
		}})
	}
	return steps
}
