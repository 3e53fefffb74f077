package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/access/archiving"
	"github.com/stelelog/stele/topic/internal/access/cut"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/store/postponed"
)

// copiesAtOnce is how many partitions a series copies at a time.
const copiesAtOnce = 8

// Internals is not meant for hosts: it is exported only for the packages of this module.
// Its result may change in any release.
func Internals() archiving.Backup[*stele.Node] {
	return archiving.Backup[*stele.Node]{
		NewSeries:  newSeries,
		Restored:   restored,
		Hold:       holdTopics,
		Origin:     origin,
		StartEmpty: startEmpty,
		Scan:       scan,
	}
}

// cutSeries implements archiving.Series.
type cutSeries struct {
	*cluster
	last map[snapshotKey]knownSnapshot // those that the last cut used
}

func newSeries(ctx context.Context, node *stele.Node) (archiving.Series, error) {
	c, err := connect(ctx, node, "archive.Start")
	if err == nil {
		err = c.Meta.Require(since.Archive)
	}
	return &cutSeries{cluster: c}, err
}

// seriesCut implements archiving.Cut. Its cutter's writer only plans.
type seriesCut struct {
	cutter
	cfg   archiving.CutConfig
	since trailer
	info  archiving.CutInfo
}

func (s *cutSeries) Cut(ctx context.Context, cfg archiving.CutConfig) (_ archiving.Cut, err error) {
	c := &seriesCut{cfg: cfg}
	if c.since, err = parseCursor(Cursor(cfg.Since)); err != nil {
		return nil, err
	}

	c.writer = &writer{
		cluster:  s.cluster,
		restarts: map[string]bool{},
		exclude:  cfg.Exclude,
	}
	if err := c.startHeader(ctx); err != nil {
		return nil, err
	}
	if !cfg.Base {
		c.writer.since = c.since
	}

	c.known = &snapshots{Survey: s.source.Archiving.NewSurvey(), earlier: s.last, used: map[snapshotKey]knownSnapshot{}}
	if cfg.Lease || cfg.Base {
		c.holds = c.startHolds(ctx, &c.header)
	}

	if err = c.plan(ctx); err == nil {
		err = c.cut(ctx)
	}
	if err != nil {
		c.Close(ctx)
		return nil, err
	}

	s.last = c.known.used
	c.describe()
	return c, nil
}

func (c *seriesCut) describe() {
	c.info = archiving.CutInfo{
		ID:     c.header.id,
		Began:  c.header.time,
		Ended:  time.UnixMilli(c.Time.Now().UnixMilli() + 1),
		Paused: c.paused,
		Ends:   archiving.Offsets{},
	}

	settings := header{time: time.UnixMilli(0), topics: slices.Clone(c.header.topics)}
	var ranges []byte
	for i, views := range c.byTopic {
		t := &settings.topics[i]
		t.from = make([]storage.Offset, len(views))
		t.restarts = false
		t.lag /= 1000 // the lag follows the drift of clocks
		for _, v := range views {
			ranges = appendNumbers(ranges, v.start, v.end)
			c.info.Ends[v.Partition] = v.end
		}
	}

	digest := sha256.New()
	for _, f := range append(frames{{frameHeader, settings.encode()}, {frameEnd, ranges}}, c.frames...) {
		digest.Write(appendNumbers(nil, int(f.kind), len(f.body)))
		digest.Write(f.body)
	}
	digest.Sum(c.info.Digest[:0])
}

func (c *seriesCut) Info() archiving.CutInfo { return c.info }

func (c *seriesCut) Close(ctx context.Context) {
	if c.holds != nil {
		c.holds.close(ctx)
	}
}

func (c *seriesCut) Write(ctx context.Context, w io.Writer) (archiving.Written, error) {
	b, err := c.newWriter(ctx, w, c.since, map[string]bool{})
	var missed map[string]bool
	if err == nil && c.holds != nil {
		missed, err = b.missedDeletes(ctx)
	}

	// An increment without its tombstones would restore deleted keys, so such a topic is copied in full.
	if len(missed) > 0 && err == nil {
		restarts := maps.Clone(missed)
		for _, t := range c.topics { // a store cannot outlive its topic in a restore
			restarts[postponed.TopicOf(t.Incarnation)] = missed[t.Name]
		}
		b, err = c.newWriter(ctx, w, c.since, restarts)
	}
	if err != nil {
		return archiving.Written{}, err
	}

	// A copy releases the leases as it goes, and a base still needs them.
	if !c.cfg.Base {
		b.holds = c.holds
	}

	written, err := c.write(ctx, b)
	written.Missed = slices.Sorted(maps.Keys(missed))
	return written, err
}

func (c *seriesCut) WriteBase(ctx context.Context, w io.Writer) (archiving.Written, error) {
	b, err := c.newWriter(ctx, w, trailer{}, nil)
	if err != nil {
		return archiving.Written{}, err
	}
	b.holds = c.holds
	return c.write(ctx, b)
}

// newWriter returns a writer of the records between since and the cut. It moves no lease.
func (c *seriesCut) newWriter(ctx context.Context, w io.Writer, since trailer, restarts map[string]bool) (*writer, error) {
	b := &writer{
		cluster:  c.cluster,
		cfg:      Config{AcceptLoss: c.holds != nil},
		out:      frameWriter{w: w, version: version2},
		since:    since,
		restarts: restarts,
		topics:   c.topics,
		header:   c.header,
	}
	b.header.topics = slices.Clone(b.header.topics)
	if err := b.continueTopics(); err != nil {
		return nil, err
	}
	return b, c.setRanges(ctx, b)
}

func (c *seriesCut) write(ctx context.Context, b *writer) (archiving.Written, error) {
	err := c.writeHead(b)
	if err == nil {
		err = b.finish(ctx, copiesAtOnce)
	}
	return archiving.Written{Cursor: string(b.trailer.cursor()), Bytes: b.out.size, Lost: b.lost.Load()}, err
}

// missedDeletes returns the topics that have lost tombstones since the previous backup. The leases keep
// the others from losing any.
func (b *writer) missedDeletes(ctx context.Context) (map[string]bool, error) {
	var mu sync.Mutex
	missed := map[string]bool{}
	err := b.runAll(ctx, tasks(b.copies, func(ctx context.Context, p *partitionCopy) error {
		if !p.continues || !b.topics[p.topic].HasGaps() || p.end.Offset >= p.target {
			return nil
		}
		if _, err := p.read(ctx, p.open(), 1); errors.Is(err, topic.ErrMissedDelete) { // the copy reports other errors
			mu.Lock()
			defer mu.Unlock()
			missed[b.topics[p.topic].Name] = true
		}
		return nil
	}))
	return missed, err
}

// snapshots answers the reads of a cut from earlier responses, for partitions whose logs have not
// grown since. A nil *snapshots knows none.
type snapshots struct {
	*archiving.Survey
	committed map[ext.Partition]archiving.Entry // as of the start of the current step
	earlier   map[snapshotKey]knownSnapshot

	mu   sync.Mutex
	used map[snapshotKey]knownSnapshot
}

type snapshotKey struct {
	ext.Partition
	features cut.Set
}

// A knownSnapshot was read when an entry was committed. It is current while that is the last one.
type knownSnapshot struct {
	cut.Snapshot
	entry archiving.Entry
}

// survey starts a step.
func (k *snapshots) survey(ctx context.Context, step []read) {
	if k == nil || len(step) == 0 {
		return
	}
	partitions := make([]ext.Partition, len(step))
	for i, r := range step {
		partitions[i] = r.partition
	}
	k.committed = k.Committed(ctx, partitions)
}

func (k *snapshots) get(p ext.Partition, features cut.Set) (cut.Snapshot, bool) {
	if k == nil {
		return cut.Snapshot{}, false
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	key := snapshotKey{p, features}
	s, ok := k.used[key]
	if !ok {
		s, ok = k.earlier[key]
	}

	if entry, surveyed := k.committed[p]; !ok || !surveyed || s.entry != entry {
		return cut.Snapshot{}, false
	}
	k.used[key] = s
	return s.Snapshot, true
}

func (k *snapshots) put(p ext.Partition, features cut.Set, s cut.Snapshot) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if entry, surveyed := k.committed[p]; surveyed {
		k.used[snapshotKey{p, features}] = knownSnapshot{s, entry}
	}
}
