package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// A cluster that starts on empty directories while its archive has its data has usually lost its volumes. If it
// served, it would give wrong results, and its first topic would end the chance of a restore.

var checkingArchive = &Unready{Code: "restoring", Reason: "the cluster has no topics, so it checks that -archive has no data of an earlier one"}

// checksArchive reports whether an empty cluster must ask its archive before it serves. A restore asks by itself.
func (a *ArchiveFlags) checksArchive() bool { return a.Store != nil && !a.Restore.Given() }

// hasOwnTopics reports whether the local metadata has a topic that a new cluster would lack.
func (d *Daemon) hasOwnTopics() bool {
	return slices.ContainsFunc(d.Node.Topics(), func(t stele.Topic) bool {
		isInitial := func(spec stele.TopicSpec) bool { return spec.Name == t.Name }
		return !slices.ContainsFunc(d.flags.Config.InitialState.Topics, isInitial)
	})
}

// holdIfEmpty keeps probes and clients from a node without topics until awaitNotEmptied has returned. It reports
// whether it does. A node that has topics serves as far as it can, even if the cluster never gets a leader.
func (d *Daemon) holdIfEmpty() bool {
	if !d.flags.Archive.checksArchive() || d.hasOwnTopics() {
		return false
	}

	d.SetUnready(checkingArchive)
	_ = d.Node.Internals().HoldClients(errors.New("its cluster is empty, and may have data in its archive; see the problems of the nodes"))
	return true
}

// awaitNotEmptied returns once the cluster is known not to be the empty successor of an archived one.
func (d *Daemon) awaitNotEmptied(ctx context.Context) error {
	if err := d.Node.WaitReady(ctx); err != nil {
		return err
	}
	if err := d.Repeat(ctx, "restore_failed", problem.RestoreFailed, func(error) bool { return true }, d.checkNotEmptied); err != nil {
		return err
	}

	node := d.Node.Internals()
	node.Meta.HoldTopics(nil)
	_ = node.HoldClients(nil)
	return nil
}

// checkNotEmptied fails if the cluster is new, and its archive has the data of an earlier cluster of the same name.
func (d *Daemon) checkNotEmptied(ctx context.Context) error {
	if err := backup.Internals().Hold(ctx, d.Node); err != nil {
		return err
	}
	if isNew, err := d.isNew(ctx); !isNew {
		return err // a cluster that has run before does not wait for its store
	}

	histories, err := archive.Histories(ctx, d.flags.Archive.Store)
	if err != nil {
		return fmt.Errorf("the cluster is empty, and cannot see whether -archive has its data: %w; "+
			"make that location readable, or give -archive another location", err)
	}
	name := d.Node.Internals().Status().Cluster
	i := slices.IndexFunc(histories, func(h archive.History) bool {
		return h.ReplacedBy == "" && (h.Cluster == name || h.Cluster == "")
	})
	if i < 0 {
		return nil
	}

	// Another member may have started this cluster's own history meanwhile.
	if isNew, err := d.isNew(ctx); !isNew {
		return err
	}

	// A restore needs an empty cluster, so the flag is refused for a program whose clusters begin with topics.
	restore := "restart with -restore-archive auto"
	if len(d.flags.Config.InitialState.Topics) > 0 {
		restore = "create the topics of Config.InitialState with EnsureTopic instead, and restart on empty directories with -restore-archive auto"
	}
	return fmt.Errorf("the cluster is empty, but -archive has its history %s: check that the data volumes are mounted; "+
		"to restore the data, %s; to start afresh, give -archive another location", histories[i].Name, restore)
}

// isNew reports whether the cluster has neither topics nor an archive of its own. It is false after an error.
func (d *Daemon) isNew(ctx context.Context) (bool, error) {
	if d.hasOwnTopics() {
		return false, nil
	}

	_, err := archive.Describe(ctx, d.Node) // linearizable, so the local topics are current afterwards
	if errors.Is(err, archive.ErrOff) {
		return !d.hasOwnTopics(), nil
	}
	return false, err
}
