package testcluster

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// A Trap crashes a member from a hook that runs on a node's goroutine, such as a file system
// hook or Options.Applied.
type Trap struct {
	c    *Cluster
	i    int
	how  simfs.Survival
	once sync.Once
	done chan struct{}
	disk *simfs.FS
}

// Trap returns a trap for member i, which need not be running yet. The caller must call Await
// before it restarts the member.
func (c *Cluster) Trap(i int, how simfs.Survival) *Trap {
	return &Trap{c: c, i: i, how: how, done: make(chan struct{})}
}

// Strike takes the crash image and isolates the member. Only the first call has an effect. It
// does not block and may be called from any goroutine.
func (t *Trap) Strike() {
	t.once.Do(func() {
		t.c.takeDown(t.i)
		t.disk = t.c.members[t.i].FS.Image(t.how)
		close(t.done)
	})
}

// StrikeTogether is Strike for members that crash at one instant: none of them sends anything after
// the first image is taken.
func StrikeTogether(traps ...*Trap) {
	for _, t := range traps {
		t.c.takeDown(t.i)
	}
	for _, t := range traps {
		t.Strike()
	}
}

// Await waits up to d for Strike, calls it if necessary, and stops the process. It reports
// whether Strike was called in time.
func (t *Trap) Await(d time.Duration) (came bool) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-t.done:
	case <-timer.C:
	}
	if came = t.Struck(); !came {
		t.Strike()
	}
	t.c.members[t.i].FS.SetHook(nil)
	t.c.end(t.i, t.disk)
	return came
}

// Struck reports whether Strike has been called.
func (t *Trap) Struck() bool {
	return notify.Closed(t.done)
}
