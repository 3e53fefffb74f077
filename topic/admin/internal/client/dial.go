package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/slowpath"
)

const (
	// quickDial limits a lookup and a connection together, as long as another node may respond sooner.
	quickDial = 2 * time.Second
	// patientDial limits a connection once no node has responded. It exceeds a round trip of two seconds.
	patientDial = 3 * time.Second
)

// A dialer opens the connections of a Client and its forks.
type dialer struct {
	// patient is set when no node has responded, perhaps because a name server is down or all nodes are far away.
	patient atomic.Bool
}

func (d *dialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if !d.patient.Load() {
		return (&net.Dialer{Timeout: quickDial}).DialContext(ctx, network, addr)
	}

	steps, cancel := d.limitSteps(ctx, patientDial)
	defer cancel()
	return new(net.Dialer).DialContext(steps, network, addr)
}

// limitSteps returns a context that ends when a step of a request takes too long; see slowpath.Timer. The steps are
// the lookup, the connection, the TLS handshake and the response.
func (d *dialer) limitSteps(ctx context.Context, step time.Duration) (*slowpath.Timer, context.CancelFunc) {
	limits := slowpath.Limits{Step: step, Lookup: step}
	if d.patient.Load() {
		limits.Lookup = slowpath.MaxStep
	}

	var timer *slowpath.Timer
	ctx, cancel := context.WithCancel(ctx)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		TLSHandshakeDone: func(tls.ConnectionState, error) { timer.Step() },
	})
	timer = slowpath.NewTimer(ctx, limits)

	go func() {
		defer timer.Stop()
		select {
		case <-timer.Expired():
			cancel()
		case <-ctx.Done():
		}
	}()
	return timer, cancel
}

// AwaitSlow reports whether a node responds if it gets the time for a slow lookup or link. Call it after none has
// responded in the usual time. Later requests then get that time too.
func (c *Client) AwaitSlow(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	c.dialer.patient.Store(true)

	var responded atomic.Bool
	var probes sync.WaitGroup
	for _, addr := range c.Addrs {
		probes.Go(func() {
			if c.Fork().probe(ctx, addr, patientDial) == nil {
				responded.Store(true)
			}
		})
	}
	probes.Wait()
	return responded.Load()
}

// WithPatience returns a context for one request that may take d, or longer if the nodes have proved slow to reach.
// The client's Timeout bounds it in any case.
func (c *Client) WithPatience(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if !c.dialer.patient.Load() {
		return context.WithTimeout(ctx, min(d, c.Timeout))
	}

	ctx, cancelAll := context.WithTimeout(ctx, c.Timeout)
	steps, cancelSteps := c.dialer.limitSteps(ctx, d+patientDial) // an open connection has no steps that show its round trip
	return steps, func() {
		cancelSteps()
		cancelAll()
	}
}
