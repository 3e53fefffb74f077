package daemon

import (
	"context"
	"flag"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/archive"
)

// ArchiveFlags configure continuous backup, and the restore at start.
type ArchiveFlags struct {
	Store   archive.Store // nil if the cluster is not archived
	Restore RestoreFlags
	config  archive.Config
	tuned   bool // a flag has changed config
}

// define defines the flags. The returned function checks them after parsing, and sets Store.
func (a *ArchiveFlags) define(f *flag.FlagSet) func() error {
	location := f.String("archive", "",
		"back up continuously to this `location`, the same on all nodes: a shared directory, or a bucket's URL")
	cmdline.DurationVar(f, &a.config.Every, "archive-every", 10*time.Second, "interval between the restore points of -archive")
	cmdline.DurationVar(f, &a.config.Keep, "archive-keep", 7*24*time.Hour, "how far back -archive can be restored")
	f.StringVar(&a.config.Exclude, "archive-exclude", "",
		"expendable `topics` that -archive leaves out, separated by commas; a trailing * matches any suffix")
	restore := a.Restore.define(f)
	defaults := a.config
	return func() (err error) {
		a.tuned = a.config != defaults
		if *location == "" {
			return restore(nil)
		}
		if a.Store, err = archive.Open(context.Background(), *location); err != nil {
			return cmdline.Usagef("-archive: %v", err)
		}
		return restore(a.Store)
	}
}

// startArchive starts archiving if the flags ask for it, once the node is ready.
func (d *Daemon) startArchive(ctx context.Context) error {
	if d.flags.Archive.Store == nil {
		if d.flags.Archive.tuned {
			d.Log.Warn("-archive-every, -archive-keep and -archive-exclude have no effect without -archive")
		}
		return nil
	}
	if err := d.Node.WaitReady(ctx); err != nil {
		return err
	}
	a, err := archive.Start(ctx, d.Node, d.flags.Archive.Store, d.flags.Archive.config)
	if err != nil {
		return fmt.Errorf("-archive: %w", err)
	}
	d.archiver.Store(a)
	return nil
}

// announceStop tells the cluster that the node will stop, though it still serves.
func (d *Daemon) announceStop() {
	node := d.Node.Internals()
	node.AnnounceStop()
	if node.Topics != nil {
		f := d.flags
		// The others wait as long as this member's flags allow. If they left sooner, it would lose its majority.
		node.Topics.Internals().Archiving.AnnounceStop(f.StopDelay + f.StopWait + f.DrainTime + f.StopTimeout)
	}
}

// stopArchive has a last point written, in case the whole cluster stops, and lets another node take over. It waits
// for at most step for each point. If the stop leaves writes unarchived, the node's Close returns the error.
func (d *Daemon) stopArchive(ctx context.Context, step time.Duration) {
	a := d.archiver.Load()
	if a == nil {
		return
	}
	defer a.Close()

	if d.Node.Readiness().Code == stele.Removed { // the remaining members archive its writes
		return
	}

	node := d.Node.Internals()
	node.SkipTurn() // or this member and one with -stop-wait would wait for each other

	// The last point must have the jobs that this node returns, and what busy members write while it waits for them.
	ending, cancel := clock.CancelAfter(ctx, 3*step)
	node.EndWork(ending)
	cancel()

	if err := node.Topics.Internals().Archiving.LastPoint(ctx, step, node.HasStopped); err != nil {
		d.Log.Warn("the archive may lack the last writes until a node runs", zap.Error(err))
	}
}
