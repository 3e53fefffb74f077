package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/health/problem"
)

// NoLeaderHint says what to do about metadata without a leader.
const NoLeaderHint = "Start the nodes of a majority of the voters. " + problem.MajorityLost +
	" If the voters are lost for good see `recover -h`, and \"Forced recovery\" in docs/recovery.md"

// warnAfter is how long a member may see no leader before that is logged.
const warnAfter = 15 * time.Second

// silence tracks for how long a member has seen no metadata leader.
type silence struct {
	since time.Time // zero if it sees one, or is not a member yet
	said  bool
}

// long reports whether to warn now, which is once until there is a leader again.
func (s *silence) long(code stele.ReadinessCode, now time.Time) bool {
	switch {
	case code != stele.NoLeader:
		*s = silence{}
	case s.since.IsZero():
		s.since = now
	case !s.said && now.Sub(s.since) >= warnAfter:
		s.said = true
		return true
	}
	return false
}

// Watch logs the node's readiness until it is time to call Stop. It returns nil on a signal or
// when ctx ends, and an error, possibly a *cmdline.ExitError, if the node can no longer serve.
func (d *Daemon) Watch(ctx context.Context, signals <-chan os.Signal) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()

	var last stele.Readiness
	var leaderless silence
	for {
		r := d.Node.Readiness()
		if leaderless.long(r.Code, time.Now()) {
			d.Log.Warn("no leader of the metadata for "+warnAfter.String()+": a majority of the voters is not up, "+
				"or does not reach this node. Do not empty its directory: it may hold what is left. "+NoLeaderHint,
				zap.String("dir", d.flags.Config.Dir))
		}

		if r != last {
			last = r
			d.Log.Info(r.String())
			switch r.Code {
			case stele.Failed:
				return fmt.Errorf("the node cannot go on: %v", r)
			case stele.Removed: // where a decommission ends
				if d.rejoinable(ctx) {
					return cmdline.Exit(cmdline.ExitFailed, r.Reason) // supervisors restart it
				}
				return cmdline.Exit(cmdline.ExitRemoved, r.Reason)
			case stele.Fenced:
				return cmdline.Exit(cmdline.ExitFenced, r.Reason)
			case stele.NotRecovered:
				return cmdline.Exit(cmdline.ExitApply, r.Reason)
			}
		}

		select {
		case s := <-signals:
			d.Log.Info("stopping", zap.Stringer("signal", s))
			d.WaitToStop(ctx, signals)
			return nil
		case <-ctx.Done():
			return nil
		case err := <-d.failed:
			return err
		case <-tick.C:
		}
	}
}

// rejoinable reports whether a removed node joins again at its next start. A disposable node reports
// its removal only once it knows the cause, so this does not block.
func (d *Daemon) rejoinable(ctx context.Context) bool {
	var removed *stele.RemovedError
	return d.flags.Config.Disposable && errors.As(d.Node.WaitReady(ctx), &removed) && removed.Rejoinable
}

// stopping is the response of /ready from the start of Flags.StopDelay.
var stopping = &Unready{Code: "stopping", Reason: "the process is stopping"}

// CloseIfLeaving asks a client to close its connection if the process serves only until load balancers
// have noticed that it stops or leaves the cluster. The client's next connection goes to another instance.
func (d *Daemon) CloseIfLeaving(w http.ResponseWriter) {
	if d.unready.Load() == stopping || d.drained() {
		w.Header().Set("Connection", "close")
	}
}

// delayStop fails /ready, and returns after Flags.StopDelay, on a signal, or when ctx ends. A
// program that was not ready gets no requests, and needs no delay.
func (d *Daemon) delayStop(ctx context.Context, signals <-chan os.Signal) {
	if d.flags.StopDelay <= 0 || !d.unready.CompareAndSwap(nil, stopping) {
		return
	}
	d.Log.Info("serving until load balancers have noticed the stop; another signal ends the delay", zap.Duration("delay", d.flags.StopDelay))
	select {
	case <-time.After(d.flags.StopDelay):
	case <-signals:
	case <-ctx.Done():
	}

	// This closes the connections that were idle throughout. Doing it earlier would race with the requests of busy ones.
	d.server.SetKeepAlivesEnabled(false)
}

// WaitToStop first waits for Flags.StopDelay, so that what follows is decided just before the stop.
// It returns when the node can stop without an outage, after Flags.StopWait, on a signal, or
// when ctx ends. Watch calls it after a signal.
//
// A disposable node leaves the second wait to Stop. That wait ends with the node's removal, after
// which the program could no longer complete its requests or acknowledge its jobs.
func (d *Daemon) WaitToStop(ctx context.Context, signals <-chan os.Signal) {
	d.announceStop() // the grace period is running already
	d.delayStop(ctx, signals)
	if d.flags.Config.Disposable {
		d.handOverDue.Store(true)
		return
	}
	if d.flags.StopWait <= 0 {
		return
	}

	d.Log.Info("waiting until the stop costs no majority; another signal ends the wait", zap.Duration("limit", d.flags.StopWait))
	if err := d.waitForNode(ctx, signals); err != nil {
		d.Log.Warn("stopping without waiting any longer", zap.Error(err))
	}
}

// handOver moves a disposable node's replicas and vote to other nodes, if it was asked to stop.
func (d *Daemon) handOver(signals <-chan os.Signal) error {
	if !d.handOverDue.Load() {
		return nil
	}

	d.Log.Info("handing over the replicas and the vote; another signal ends the wait", zap.Duration("limit", d.flags.StopWait))
	if err := d.waitForNode(context.Background(), signals); err != nil {
		return fmt.Errorf("%w; keep %s if you can, for the cluster may still need it. "+
			"Start new nodes before old ones stop, and allow enough -stop-wait (now %v)", err, d.flags.Config.Dir, d.flags.StopWait)
	}
	return nil
}

// waitForNode calls stele.Node.WaitToStop, and interrupts it after Flags.StopWait or on a signal.
func (d *Daemon) waitForNode(ctx context.Context, signals <-chan os.Signal) error {
	ctx, cancel := context.WithTimeout(ctx, d.flags.StopWait)
	defer cancel()

	result := make(chan error, 1)
	go func() { result <- d.Node.WaitToStop(ctx) }()
	select {
	case err := <-result:
		return err
	case <-signals:
		cancel()
		return <-result
	}
}
