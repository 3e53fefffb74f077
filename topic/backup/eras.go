package backup

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/mirror/mirrorstate"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/since"
)

// The marks of handled jobs name the era of each record, so a restored record must keep its era. Most partitions have
// only one, which follows from the incarnation and the epoch at the end of the backup. The others get a frame.

// knownEras has the tables that a series of cuts has read. A request would wake an idle partition.
type knownEras map[ext.Partition]era.Table

// writeEras must follow the cut, and the local metadata must be newer than that.
func (c *cutter) writeEras(ctx context.Context) error {
	if c.Meta.ClusterVersion() < since.LastingMarks {
		return nil
	}

	var asked []*view
	for _, v := range slices.Concat(c.byTopic...) {
		mayHaveSeveral := v.mayBeRestored || ext.EpochOf(v.term) > 0
		if mayHaveSeveral && !reserved.Is(c.topics[v.topic].Name) { // no handler gets the records of a store
			asked = append(asked, v)
		}
	}
	if err := c.runAll(ctx, tasks(asked, c.readEras)); err != nil {
		return err
	}

	c.eras = knownEras{}
	for _, v := range asked {
		c.eras[v.Partition] = v.eras
		if len(v.eras) > 1 {
			c.frames.add(frameEras, v.eras.Append(appendNumbers(nil, v.topic, int(v.Index))))
			c.header.topics[v.topic].needs = max(c.header.topics[v.topic].needs, since.LastingMarks)
		}
	}
	return nil
}

func (c *cutter) readEras(ctx context.Context, v *view) (err error) {
	v.eras = c.eras[v.Partition]
	if v.eras.Current() != era.IDOf(v.Incarnation, ext.EpochOf(v.term)) {
		v.eras, err = c.source.Eras(ctx, v.Partition)
	}
	return wrap(err, "read %v", v)
}

func (c *chain) readEras(d *codec.Decoder) {
	t, p := c.readPartition(d)
	c.follow(d, frameKey{frameEras, "", t, p})
	era.Read(d)
}

// restoreEras must precede the queues, which name the eras of their jobs in dead letters.
func (r *restore) restoreEras(ctx context.Context) error {
	var steps []task
	for d := range r.chain.state.decoders(frameEras) {
		i := readIndex(d)
		p := readIndex(d)
		t := r.stagedAt(i)
		if t == nil {
			continue
		}

		inherited := era.Read(d).Below(r.chain.trailer.topics[i].partitions[p].end.Offset)
		steps = append(steps, func(ctx context.Context) error {
			remote := mirrorstate.Remote{Host: r.source, To: t.partition(uint32(p))}
			return wrap(remote.Inherit(ctx, inherited), "restore %s/%d", t.Name, p)
		})
	}
	return r.runAll(ctx, steps)
}
