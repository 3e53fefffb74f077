//go:build integration

package killtest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/lease"
)

const (
	keptLease   = "kept"   // is held until it is lost
	passedLease = "passed" // is released after a few steps
	ttl         = 2 * time.Second
)

// A mark is a line in the file of a lease. All holders append to it, which orders their work.
type mark struct {
	kind  string
	node  int
	token lease.Token
}

const (
	worked = "worked" // under the lease's context
	// timely confirms the holder's last work: its process has not stalled since it acquired
	// the lease. A lease excludes others only on that condition.
	timely = "timely"
	lost   = "lost"
)

// work competes for a lease for as long as the process lives.
func (n *Node) work(leases *lease.Set, name string) {
	file, err := os.OpenFile(filepath.Join(n.Dir, name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(err)
	hold := func(ctx context.Context, token lease.Token) error {
		write := func(kind string) {
			_, err := fmt.Fprintln(file, kind, n.Index, token)
			must(err)
		}
		for step, last, stalled := 0, time.Now(), false; ctx.Err() == nil; step++ {
			if step > 0 && !stalled {
				write(timely)
			}
			if name == passedLease && step == 3 {
				return nil
			}
			write(worked)
			time.Sleep(20 * time.Millisecond)
			now := time.Now()
			last, stalled = now, stalled || now.Sub(last) > ttl/10
		}
		write(lost)
		return nil
	}
	for {
		must(leases.Run(context.Background(), name, lease.Options{TTL: ttl}, hold))
	}
}

func (c *cluster) marks(name string) (marks []mark) {
	text, err := os.ReadFile(filepath.Join(c.dir, name))
	if !errors.Is(err, fs.ErrNotExist) {
		require.NoError(c.t, err)
	}
	for line := range strings.Lines(string(text)) {
		// A kill can cut a write short, and a reader can see half of one.
		var m mark
		if _, err := fmt.Sscanln(line, &m.kind, &m.node, &m.token); err == nil && strings.HasSuffix(line, "\n") {
			marks = append(marks, m)
		}
	}
	return marks
}

// awaitMark returns the first matching mark of the kept lease after the given number of marks.
func (c *cluster) awaitMark(what string, skip int, matches func(mark) bool) (found mark) {
	c.t.Helper()
	c.await(what, func() bool {
		for _, found = range c.marks(keptLease)[skip:] {
			if matches(found) {
				return true
			}
		}
		return false
	})
	return found
}

// awaitHolder waits until a node works under the kept lease.
func (c *cluster) awaitHolder() mark {
	return c.awaitMark("a node holds the lease", len(c.marks(keptLease)), func(m mark) bool { return m.kind == worked })
}

// awaitSuccessor waits until another node has taken over from old, with a higher token.
func (c *cluster) awaitSuccessor(old mark) {
	// Earlier holders do not count. The successor may have begun already.
	before, known := c.marks(keptLease), map[mark]bool{}
	for _, m := range before {
		known[m] = true
	}
	next := c.awaitMark("another node holds the lease", 0, func(m mark) bool {
		return m.kind == worked && m.node != old.node && (!known[m] || m.token > old.token)
	})
	require.Greater(c.t, next.token, old.token)
}

func (c *cluster) awaitLoss(old mark) {
	c.awaitMark("the old holder stops", 0, func(m mark) bool { return m == mark{lost, old.node, old.token} })
}

// checkLease checks that no token had two holders, and that no holder worked after a later one.
func (c *cluster) checkLease(name string) {
	var highest lease.Token
	holders, overtaken, confirmed := map[lease.Token]int{}, map[lease.Token]bool{}, 0
	for i, m := range c.marks(name) {
		if node, ok := holders[m.token]; ok {
			require.Equal(c.t, node, m.node, "two nodes had token %d of lease %s", m.token, name)
		}
		holders[m.token] = m.node
		switch m.kind {
		case worked:
			overtaken[m.token], highest = m.token < highest, max(highest, m.token)
		case timely:
			confirmed++
			require.False(c.t, overtaken[m.token], "lease %s, mark %d: token %d was used after %d", name, i, m.token, highest)
		}
	}
	c.t.Logf("lease %s: %d tenures, %d steps checked", name, len(holders), confirmed)
	require.Greater(c.t, len(holders), 1)
}
