//go:build integration

package newcomer

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
)

// A host is the process in which the programs run. It starts each program again when it has returned.
type host struct {
	t        testing.TB
	programs []program
	nodes    []*watchedNode // by program

	ctx     context.Context // ends with the process
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newHost(t testing.TB, programs []program, start start, troubleEnds time.Time) *host {
	h := &host{t: t, programs: programs}

	obstacle := func() {
		if start.fails && time.Now().Before(troubleEnds) {
			panic(errBroken)
		}
		if !start.blocks {
			return
		}

		select {
		case <-time.After(time.Until(troubleEnds)):
		case <-h.ctx.Done():
			panic(errBroken) // a process that has ended handles nothing
		}
	}

	for _, p := range programs {
		h.nodes = append(h.nodes, &watchedNode{
			program: p.name,
			console: &console{obstacle: obstacle, handled: map[string]bool{}},
		})
	}
	return h
}

func (h *host) start(node *stele.Node) {
	h.ctx, h.cancel = context.WithCancel(h.t.Context())

	for i, p := range h.programs {
		h.nodes[i].Node = node
		h.running.Go(func() { h.supervise(p, h.nodes[i]) })
	}
}

func (h *host) supervise(p program, node *watchedNode) {
	for h.ctx.Err() == nil {
		err := recovered(func() error { return p.run(h.ctx, node, node.console) })

		// Stele reports the panic of a handler only in the text of its error.
		ownFault := err != nil && strings.Contains(err.Error(), errBroken.Error())
		ended := h.ctx.Err() != nil || node.Readiness().Code == stele.Closed
		if !ownFault && !ended {
			assert.NoError(h.t, err, p.name)
		}

		select {
		case <-time.After(restartDelay):
		case <-h.ctx.Done():
		}
	}
}

// kill ends the node first, so that the programs can neither commit nor leave their groups.
func (h *host) kill() {
	h.nodes[0].Abort()
	h.stop()
}

func (h *host) stop() {
	h.cancel()
	h.running.Wait()
}

// recovered calls f, and returns its panic as an error.
func recovered(f func() error) (err error) {
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("panic: %v", reason)
		}
	}()
	return f()
}
