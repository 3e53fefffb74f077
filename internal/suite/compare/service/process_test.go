//go:build integration

package service

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/service"
)

// A process is one run of the service on a machine, from its start until it stops or crashes.
type process struct {
	*cluster
	machine  int
	node     *stele.Node
	ctx      context.Context // ends when the process does
	cancel   context.CancelFunc
	stopping atomic.Bool
	service  atomic.Pointer[service.Service] // runs the queue's workers if there is an archive

	opened   chan struct{} // closed once producer and handlers are set
	producer *stele.Producer
	handlers map[string]handler // by feature
}

// A handler serves one request.
type handler func(ctx context.Context, id int) error

func (c *cluster) startProcess(machine int) *process {
	p := &process{
		cluster:  c,
		machine:  machine,
		opened:   make(chan struct{}),
		handlers: map[string]handler{},
	}
	p.ctx, p.cancel = context.WithCancel(c.ctx)

	if machine < c.members {
		p.node = c.Node(machine)
	} else {
		p.node = c.Connect(func(cfg *stele.ClientConfig) { cfg.Logger = c.logger() })
	}

	c.hosts[machine].Store(p)
	c.running.Go(p.open)
	return p
}

func (p *process) open() {
	p.retry("start", func() (err error) {
		if err = p.node.WaitReady(p.ctx); err != nil {
			return err
		}
		p.producer, err = p.node.NewProducer(stele.ProducerConfig{})
		return err
	})

	p.declare()

	for _, w := range p.workloads {
		p.retry(w.feature, func() (err error) {
			p.handlers[w.feature], err = w.open(p)
			return err
		})
	}

	if p.serves() {
		close(p.opened)
	}
}

func (p *process) serves() bool { return p.ctx.Err() == nil && !p.stopping.Load() }

// retry calls f until it succeeds or the process stops, and counts its errors.
func (p *process) retry(feature string, f func() error) {
	for p.serves() {
		err := f()
		if err == nil || !p.serves() {
			return
		}

		p.t.Logf("%s on %s: %v", feature, p.nameOf(p.machine), err)
		p.ledger.add(feature, "errors", 1)
		time.Sleep(time.Second)
	}
}

// inBackground runs a loop, such as a worker, for the life of the process.
func (p *process) inBackground(feature string, loop func() error) {
	p.running.Go(func() { p.retry(feature, loop) })
}

// offerLoad makes requests at random times, whatever becomes of them, until stop is called.
func (c *cluster) offerLoad() (stop func()) {
	offering, cancel := context.WithCancel(c.ctx)

	for i, w := range c.workloads {
		if w.share == 0 {
			continue
		}

		atOnce := c.burst
		switch w.feature {
		case "enqueue":
			atOnce = c.jobsAtOnce
		case "get-large":
			atOnce = largeAtOnce
		}
		pause := float64(atOnce) / c.rate(w) * float64(time.Second)
		random := rand.New(rand.NewPCG(c.seed, uint64(100+i)))

		c.running.Go(func() {
			for {
				select {
				case <-offering.Done():
					return
				case <-time.After(time.Duration(pause * random.ExpFloat64())):
				}

				for range atOnce {
					first := random.IntN(len(c.machines))
					c.running.Go(func() { c.request(w, first) })
				}
			}
		})
	}

	if c.aged {
		c.running.Go(func() { c.churn(offering) })
	}

	return func() {
		cancel()
		c.ledger.enter(uncounted)
	}
}

func (c *cluster) request(w workload, first int) {
	c.ledger.call(w.feature, func(id int) error {
		ctx, cancel := c.requestContext(w)
		defer cancel()

		return c.balance(first, func(p *process) error { return p.handlers[w.feature](ctx, id) })
	})
}

// balance acts as a load balancer, which tries the machines in turn for one that is ready.
func (c *cluster) balance(first int, serve func(*process) error) error {
	for i := range c.machines {
		p := c.process(c.machines[(first+i)%len(c.machines)])
		select {
		case <-p.opened:
			if p.serves() {
				return serve(p)
			}
		default:
		}
	}
	return errors.New("no process is ready")
}

func (c *cluster) requestContext(w workload) (context.Context, context.CancelFunc) {
	timeout := time.Duration(c.patience * w.writes * float64(c.usualLatency()))
	if timeout > 0 && !c.cancels {
		return context.WithTimeout(c.ctx, timeout)
	}

	ctx, cancel := context.WithCancel(c.ctx)
	if timeout > 0 {
		time.AfterFunc(timeout, cancel)
	}
	return ctx, cancel
}
