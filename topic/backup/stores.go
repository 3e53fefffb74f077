package backup

import (
	"context"
	"errors"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Every key-value store is cut like a scheduler, because it has one within it, and because its keys say which jobs
// were handled. Only a store that has had a command for that scheduler needs since.StoreRecords, and only one that
// has had a newer op needs more. The header says so, and a restore gives the other stores no such command either.

// maxStorePlans bounds how often new stores make the search for one cut start over. A program that keeps
// creating stores must not fail every backup.
const maxStorePlans = 3

// storeUses is what a series of cuts has learned about its key-value stores.
type storeUses map[storage.Incarnation]storeUse

// A storeUse says which cluster version the commands of a store have needed.
type storeUse struct {
	end    ext.Mark // of the log at the cut that preceded the request
	needs  uint64   // 0 if it is below since.StoreRecords
	failed bool     // the store has not responded
}

// missesStore reports whether a backup of all topics lacks a key-value store that was created since it was planned.
// The cut may have the records of that store's commits, and the acknowledgements of the jobs that they handled.
func (c *cutter) missesStore() bool {
	return len(c.cfg.Topics) == 0 && slices.ContainsFunc(c.Meta.Topics(), func(t metastore.Topic) bool {
		return lineage.Usable(t) && kvstate.Holds(t.Name, t.Config) && !c.exclude.Has(t.Name) && c.topicOf(t.Incarnation) == nil
	})
}

// noteUsedStores raises the version that a store needs, if the cut may have a command of a newer one. It must
// follow the cut, and the local metadata must be newer than that.
func (c *cutter) noteUsedStores(ctx context.Context) error {
	if c.Meta.ClusterVersion() < since.StoreRecords {
		return nil
	}

	newest := min(c.Meta.ClusterVersion(), since.StoreAdditions)
	uses := make([]storeUse, len(c.topics))
	var all, unknown []int
	for i, t := range c.topics {
		if !kvstate.Holds(t.Name, t.Config) {
			continue
		}
		all = append(all, i)

		// A request would wake an idle store. The response changes only if the log has grown, and never changes back.
		commands := c.byTopic[i][0]
		end := ext.Mark{Epoch: ext.EpochOf(commands.term), Offset: commands.end}
		if known, ok := c.uses[t.Incarnation]; ok && (known.needs == newest || known.end == end) {
			uses[i] = known
		} else {
			uses[i].end = end
			unknown = append(unknown, i)
		}
	}

	err := c.runAll(ctx, tasks(unknown, func(ctx context.Context, i int) error { return c.learnUse(ctx, c.topics[i], &uses[i]) }))
	if err != nil {
		return err
	}

	c.uses = storeUses{}
	for _, i := range all {
		c.uses[c.topics[i].Incarnation] = uses[i]
		needs := uses[i].needs
		if uses[i].failed {
			needs = newest
		}
		c.header.topics[i].needs = max(c.header.topics[i].needs, needs)
	}
	return nil
}

// learnUse completes use. It fails only if ctx ends, because a store that cannot serve needs its backup most.
func (c *cutter) learnUse(ctx context.Context, t metastore.Topic, use *storeUse) error {
	needs, err := c.readUse(ctx, t)
	if err != nil && ctx.Err() != nil {
		return wrap(err, "read %q", t.Name)
	}

	if err != nil && !errors.Is(err, topic.ErrTopicDeleted) {
		c.Logger.Warn("a backup cannot tell which commands a store has used, so its restore needs the cluster version of the newest",
			zap.String("topic", t.Name), zap.Uint64("version", min(c.Meta.ClusterVersion(), since.StoreAdditions)), zap.Error(err))
	}
	use.needs = needs
	use.failed = err != nil
	return nil
}

// readUse returns storeUse.needs, by a linearizable read.
func (c *cutter) readUse(ctx context.Context, t metastore.Topic) (uint64, error) {
	ctx, cancel := clock.CancelAfter(ctx, c.CallTimeout)
	defer cancel()

	store, err := c.stores.Handle(t)
	if err != nil {
		return 0, err
	}
	response, err := store.Query(ctx, stores.Read{Request: kvstate.Request{Type: kvstate.RequestRevision}.Encode(), Size: stores.SizeSmall})
	if err != nil {
		return 0, err
	}

	r, err := kvstate.DecodeResponse(response)
	return r.Needs(), err
}
