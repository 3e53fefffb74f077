//go:build integration

package fleet

import (
	"cmp"
	"fmt"
	"math/bits"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// The settings of examples/cluster/deployment.yaml. Only minReady is shorter, which makes a run cheaper.
const (
	probeDelay    = 10 * time.Second
	minReady      = 10 * time.Second
	longGrace     = time.Hour
	spareMachines = 2
)

type release string

const (
	oldRelease release = "old"
	newRelease release = "new"
)

// A pod has a machine, and so a disk, from when it is scheduled until it has been deleted and its process has ended.
type pod struct {
	*machine
	uid      int
	template release // its ReplicaSet
	image    release // differs after kubectl set image
	restarts int
	probed   bool // this process has passed its startup probe

	created    time.Time
	started    time.Time // of the process; in the future while it backs off
	readySince time.Time // zero unless it is ready

	stopped chan struct{} // nil until it is deleted; closed when its wait to stop has ended
}

func (p *pod) available() bool { return !p.readySince.IsZero() && time.Since(p.readySince) >= minReady }

// A deployment acts as the controllers, scheduler and kubelets of Kubernetes do for a Deployment with
// maxSurge 1, maxUnavailable 0 and one pod per machine.
type deployment struct {
	*fleet
	grace    time.Duration
	template release
	pods     []*pod

	crashing bool          // the new release has begun to crash
	uptime   time.Duration // of each of its processes from then on

	killed atomic.Bool // the grace period of a pod has run out

	deleted int
	changed time.Time // when a pod was last created or deleted
}

func (f *fleet) deployment(grace time.Duration) *deployment {
	d := &deployment{fleet: f, grace: grace, template: oldRelease}
	for _, m := range f.all() {
		p := d.createPod()
		p.machine = m
		p.probed = true
		p.readySince = m.launched
	}
	return d
}

func (d *deployment) note(format string, args ...any) {
	d.Logf("%s: %s", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// runUntil works until a condition holds, and reports whether it did within the limit.
func (d *deployment) runUntil(limit time.Duration, holds func() bool) bool {
	for end := time.Now().Add(limit); !holds(); virtual.Sleep(time.Second) {
		if !time.Now().Before(end) {
			return false
		}

		for _, p := range slices.Clone(d.pods) {
			d.syncPod(p)
		}
		d.syncRollout()
	}
	return true
}

func (d *deployment) runFor(period time.Duration) { d.runUntil(period, func() bool { return false }) }

// active returns the pods that are not terminating, and how many of those with the current template are available.
func (d *deployment) active() (current, outdated []*pod, available int) {
	for _, p := range d.pods {
		switch {
		case p.stopped != nil:
		case p.template != d.template:
			outdated = append(outdated, p)
		default:
			current = append(current, p)
			available += oneIf(p.available())
		}
	}
	return current, outdated, available
}

// complete is what kubectl rollout status waits for.
func (d *deployment) complete() bool {
	_, outdated, available := d.active()
	return len(outdated) == 0 && available == d.size
}

// syncRollout follows rolloutRolling of Kubernetes' pkg/controller/deployment. Outdated pods count whether they
// are ready or not, so an undo in mid-rollout deletes one at once, and none while no pod is ready.
func (d *deployment) syncRollout() {
	current, outdated, available := d.active()
	switch {
	case len(current) < d.size && len(current)+len(outdated) <= d.size:
		d.createPod()
	case len(outdated)+available > d.size:
		d.deletePod(slices.MinFunc(outdated, deletionOrder))
	}
}

// deletionOrder follows ActivePodsWithRanks of Kubernetes' pkg/controller. First come the pods that are not
// scheduled, then those that are not ready, were ready for less time, have restarted more often, or are younger.
func deletionOrder(a, b *pod) int {
	// Times of the same binary magnitude are ordered by UID, which is random.
	laterFirst := func(x, y time.Time) int {
		if x.Equal(y) {
			return 0
		}
		return cmp.Or(bits.Len64(uint64(time.Since(x)))-bits.Len64(uint64(time.Since(y))), cmp.Compare(a.uid, b.uid))
	}

	return cmp.Or(
		oneIf(a.machine != nil)-oneIf(b.machine != nil),
		oneIf(!a.readySince.IsZero())-oneIf(!b.readySince.IsZero()),
		laterFirst(a.readySince, b.readySince),
		b.restarts-a.restarts,
		laterFirst(a.created, b.created),
	)
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

func (d *deployment) createPod() *pod {
	d.changed = time.Now()
	p := &pod{
		uid:      d.rng.Int(),
		template: d.template,
		image:    d.template,
		created:  time.Now(),
	}
	d.pods = append(d.pods, p)
	return p
}

func (d *deployment) deletePod(p *pod) {
	d.changed = time.Now()
	d.deleted++
	if p.machine == nil || p.node() == nil {
		d.removePod(p)
		return
	}

	d.note("%s is terminating", p.name)
	node := p.node()
	ctx := d.within(d.grace)
	p.stopped = make(chan struct{})
	d.evictions.Go(func() {
		defer close(p.stopped)
		_ = node.Shutdown(ctx) // Kubernetes ignores the exit status
		if ctx.Err() != nil {
			d.killed.Store(true)
		}
	})
}

func (d *deployment) removePod(p *pod) {
	d.pods = slices.DeleteFunc(d.pods, func(o *pod) bool { return o == p })
	if p.machine != nil {
		d.note("the disk of %s is gone", p.name)
		d.terminate(p.machine)
	}
}

// syncPod is the work of the scheduler and the kubelet.
func (d *deployment) syncPod(p *pod) {
	crashes := d.crashing && p.image == newRelease && time.Since(p.started) >= d.uptime
	switch {
	case p.machine == nil:
		if len(d.all()) < d.size+spareMachines { // a terminating pod keeps its machine
			p.machine = d.launch(1)[0]
			p.started = time.Now()
			d.note("%s starts with the %s release", p.name, p.image)
		}
	case p.stopped != nil:
		if crashes || notify.Closed(p.stopped) {
			d.removePod(p)
		}
	case crashes, p.node() != nil && p.node().Readiness().Code == stele.Removed:
		d.backOff(p)
	case p.node() != nil:
		p.probe()
	case !time.Now().Before(p.started):
		d.start(p.machine)
	}
}

func (d *deployment) backOff(p *pod) {
	d.crash(p.machine)
	p.probed = false
	p.readySince = time.Time{}
	p.started = time.Now().Add(min(10*time.Second<<min(p.restarts, 5), 5*time.Minute))
	p.restarts++
}

func (p *pod) probe() {
	p.probed = p.probed || (time.Since(p.started) >= probeDelay && passes(p.node().InSyncHandler()))
	switch {
	case !p.probed || !passes(p.node().ReadyHandler()):
		p.readySince = time.Time{}
	case p.readySince.IsZero():
		p.readySince = time.Now()
	}
}

func passes(probe http.Handler) bool {
	w := httptest.NewRecorder()
	probe.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	return w.Code == http.StatusOK
}

// setOldImage is kubectl set image on all pods, of which those with the new release are crashing.
func (d *deployment) setOldImage() {
	for _, p := range d.pods {
		if p.image == oldRelease || p.stopped != nil {
			continue
		}

		p.image = oldRelease
		if p.machine != nil {
			d.backOff(p)
			p.started = time.Now()
		}
	}
}
