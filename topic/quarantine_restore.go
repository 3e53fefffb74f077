package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// RestoreConfig configures [Manager.RestoreQuarantined].
type RestoreConfig struct {
	// Dirs are quarantined directories of one topic incarnation. If they contain several logs
	// of a partition, the one with the most readable records is used.
	Dirs []string
	// Topic is the name of the new topic.
	Topic string
	// Config configures the new topic. Partitions defaults to the old topic's count. If the old
	// topic is deleted or unknown, set Partitions or Partial, or the restore fails with
	// RestoreUncounted. Keys map to the same partitions only if the count is unchanged.
	Config metastore.TopicConfig
	// Partial allows partitions to be missing or corrupt. Readable records are restored, and
	// the result lists the losses. If the partition count is unknown, the highest partition in
	// Dirs is taken as the last, and losses beyond it go unreported.
	Partial bool
	// Resume continues an interrupted restore. It compares the topic with the logs, record by
	// record, and appends the rest. It refuses a topic with other records, and creates a
	// missing one. It works on any node that has the same directories.
	Resume bool
}

// Restored is the result of a restore.
type Restored struct {
	Topic metastore.Topic // zero if no topic was created
	// Incarnation is the old topic's incarnation, as stored in its batches.
	Incarnation storage.Incarnation
	Partitions  []RestoredPartition // one for each partition of the new topic
	Records     uint64              // total in the new topic
}

// RestoredPartition is the result of restoring one partition.
type RestoredPartition struct {
	Partition uint32
	Dir       string         // the log's directory; empty if no log was found
	Start     storage.Offset // the first offset in the log
	End       storage.Offset // the offset after the last readable record
	Records   uint64         // number of readable records
	Restored  uint64         // number of those in the new topic, from offset 0
	Found     uint64         // number of those that an earlier call had restored
	Lost      []LostRange    // unreadable ranges
}

// LostRange is an unreadable range of a quarantined log.
type LostRange struct {
	From storage.Offset
	To   storage.Offset // exclusive; NoOffset if the rest of the log is lost
	Err  error          // a *QuarantineDamageError
}

// RestoreReason is the cause of a failed restore.
type RestoreReason string

// The reasons of a RestoreError.
const (
	RestoreNothing     RestoreReason = "nothing"     // the directories contain no log
	RestoreMixed       RestoreReason = "mixed"       // the directories belong to several incarnations
	RestoreLost        RestoreReason = "lost"        // data is corrupt or missing; see RestoreConfig.Partial
	RestoreUncounted   RestoreReason = "uncounted"   // the partition count is unknown; see RestoreConfig.Config
	RestoreDiffers     RestoreReason = "differs"     // the topic contains other records
	RestoreInterrupted RestoreReason = "interrupted" // the restore is incomplete; see RestoreConfig.Resume
)

// RestoreError reports a failed restore. With RestoreInterrupted the outcome is Unknown, and
// RestoreConfig.Resume continues the restore. With other reasons it is Refused.
type RestoreError struct {
	Topic     string
	Reason    RestoreReason
	Partition int // -1 if not specific to a partition
	Detail    string
	Err       error // the underlying error, or nil
}

func (e *RestoreError) Error() string {
	where := ""
	if e.Partition >= 0 {
		where = fmt.Sprintf("partition %d: ", e.Partition)
	}
	return fmt.Sprintf("topic: restore to %q: %s: %s%s", e.Topic, e.Reason, where, e.Detail)
}

// Is reports whether target is the error's outcome.
func (e *RestoreError) Is(target error) bool {
	if e.Reason == RestoreInterrupted {
		return target == raftlog.ErrOutcomeUnknown
	}
	return target == raftlog.ErrRefused
}

// Unwrap returns Err without its outcome.
func (e *RestoreError) Unwrap() error {
	if e.Err == nil {
		return nil
	}
	return wire.WithoutOutcome(e.Err)
}

// restoresAtOnce is how many partitions are restored concurrently.
const restoresAtOnce = 8

// RestoreQuarantined creates a topic and copies the records of quarantined logs on this node
// into it. Records keep their partition, order, key, value, headers and timestamp. They get new
// offsets from 0 and new append times. Duplicates and producer state are not copied, and the
// directories remain. A node can restore only the partitions that it held.
//
// All logs are verified before the topic is created. Unless RestoreConfig.Partial is set, the
// call is refused if data is corrupt or missing, or the partition count is unknown. It also
// fails if another producer writes to the topic meanwhile. An interrupted call leaves a prefix
// of each partition; see RestoreConfig.Resume.
//
// The result describes the work done, even with an error. Errors are *RestoreError,
// storage.ErrNotQuarantined (Refused), *metastore.InvalidError for too few partitions, and
// those of CreateTopic, such as metastore.ErrTopicExists. Before the topic is created, disk
// errors and ctx.Err() have the outcome Retry.
func (m *Manager) RestoreQuarantined(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	rs := &restore{m: m, cfg: cfg}
	if err == nil {
		err = rs.run(ctx)
	}
	if err != nil {
		return rs.done, request.Explain(ctx, err, "restore to %q", cfg.Topic)
	}

	if m.cfg.OnRestored != nil {
		m.quarantined.callbackMu.Lock()
		defer m.quarantined.callbackMu.Unlock()
		m.cfg.OnRestored(rs.done)
	}
	return rs.done, nil
}

// restore is one call of RestoreQuarantined.
type restore struct {
	m        *Manager
	cfg      RestoreConfig
	sources  map[uint32]QuarantineSource
	counted  bool // the partition count was given or is known
	done     Restored
	producer *producer.Producer
	copier   *producer.Copier
}

func (rs *restore) fail(why RestoreReason, partition int, err error, format string, args ...any) error {
	return &RestoreError{
		Topic:     rs.cfg.Topic,
		Reason:    why,
		Partition: partition,
		Detail:    fmt.Sprintf(format, args...),
		Err:       err,
	}
}

func (rs *restore) run(ctx context.Context) error {
	if storage.ValidateName(rs.cfg.Topic) != nil { // before anything is read
		return &metastore.InvalidError{Field: "Topic.Name", Value: fmt.Sprintf("%.80q", rs.cfg.Topic), Allowed: allowedName}
	}

	if err := rs.survey(ctx); err != nil {
		return err
	}
	if err := rs.checkLost(); err != nil {
		return err
	}

	if err := rs.make(ctx); err != nil {
		return err
	}
	err := rs.appendAll(ctx)
	for i := range rs.done.Partitions {
		rs.done.Records += rs.done.Partitions[i].Restored
		rs.m.stats.restored.Add(rs.done.Partitions[i].Restored - rs.done.Partitions[i].Found)
	}

	var differs *RestoreError
	if err != nil && !errors.As(err, &differs) {
		err = rs.fail(RestoreInterrupted, -1, err, "%s", wire.ErrorText(err))
	}
	return err
}

// survey reads all logs, and chooses one for each partition.
func (rs *restore) survey(ctx context.Context) error {
	best := map[uint32]RestoredPartition{}
	rs.sources = map[uint32]QuarantineSource{}
	partitions := max(rs.cfg.Config.Partitions, 1)
	named := rs.cfg.Config.Partitions   // 0 if the caller gave no count
	var incarnation storage.Incarnation // from the directory names

	for _, dir := range rs.cfg.Dirs {
		e, err := rs.m.quarantined.describe(dir)
		if err != nil {
			return err
		}
		incarnation = cmp.Or(incarnation, e.Incarnation)

		for _, l := range e.Logs {
			source := QuarantineSource{Dir: e.Dir, Partition: l.Partition, Replica: l.Replica}
			p, err := rs.scanLog(ctx, source)
			if err != nil {
				return err
			}
			if have, ok := best[l.Partition]; !ok || have.less(&p) {
				best[l.Partition] = p
				rs.sources[l.Partition] = source
			}
			if named != 0 && l.Partition >= named {
				return &metastore.InvalidError{
					Field:   "RestoreConfig.Config.Partitions",
					Value:   fmt.Sprint(named),
					Allowed: fmt.Sprintf("more than %d, which is in %s", l.Partition, e.Dir),
				}
			}
			partitions = max(partitions, l.Partition+1)
		}
	}
	if len(best) == 0 {
		return rs.fail(RestoreNothing, -1, nil, "no partition log found in %q", rs.cfg.Dirs)
	}

	rs.counted = named != 0
	incarnation = cmp.Or(rs.done.Incarnation, incarnation) // trust the batches over the names
	if t, err := rs.m.cfg.Meta.TopicByIncarnation(incarnation); err == nil && named == 0 {
		partitions = max(partitions, uint32(len(t.Partitions)))
		rs.counted = len(t.Partitions) > 0
	}

	for i := range partitions {
		p := best[i]
		p.Partition = i
		rs.done.Partitions = append(rs.done.Partitions, p)
	}
	return nil
}

// less reports whether q has more readable records than p.
func (p *RestoredPartition) less(q *RestoredPartition) bool {
	return cmp.Or(cmp.Compare(p.Records, q.Records), cmp.Compare(len(q.Lost), len(p.Lost))) < 0
}

// scanLog reads a log to its end and summarizes it.
func (rs *restore) scanLog(ctx context.Context, source QuarantineSource) (p RestoredPartition, err error) {
	r, err := rs.m.quarantined.read(source)
	if err != nil {
		return p, err
	}
	defer r.Close()

	p.Partition = source.Partition
	p.Dir = r.frames.Log().Dir
	p.Start = r.Offset()
	p.End = r.Offset()

	for {
		record, lost, err := r.recordOrLost(ctx)
		if err == io.EOF {
			break
		}
		if err != nil {
			return p, err
		}
		if lost != nil {
			p.Lost = append(p.Lost, *lost)
			continue
		}
		p.Records++
		p.End = record.Offset + 1
	}

	found := r.Incarnation()
	earlier := rs.done.Incarnation
	if !found.IsZero() && !earlier.IsZero() && found != earlier {
		return p, rs.fail(RestoreMixed, -1, nil, "the records in %s belong to incarnation %v, but others to %v", p.Dir, found, earlier)
	}
	if earlier.IsZero() {
		rs.done.Incarnation = found
	}
	return p, nil
}

// recordOrLost returns the next record, or the unreadable range before it, or io.EOF.
func (r *QuarantineReader) recordOrLost(ctx context.Context) (ReadRecord, *LostRange, error) {
	record, err := r.record(ctx)
	var damage *QuarantineDamageError
	if !errors.As(err, &damage) {
		return record, nil, err
	}

	lost := &LostRange{From: damage.Offset, To: NoOffset, Err: err}
	r.ended = !r.Skip()
	if !r.ended {
		lost.To = r.Offset()
	}
	return record, lost, nil
}

// checkLost refuses a restore that may be incomplete, unless Partial is set.
func (rs *restore) checkLost() error {
	if rs.cfg.Partial {
		return nil
	}

	for i := range rs.done.Partitions {
		switch p := &rs.done.Partitions[i]; {
		case p.Dir == "":
			return rs.fail(RestoreLost, i, nil, "its log is not in the directories; a partial restore (Partial) copies the other partitions")
		case len(p.Lost) > 0:
			return rs.fail(RestoreLost, i, p.Lost[0].Err, "%s; a partial restore (Partial) copies the readable records",
				wire.ErrorText(p.Lost[0].Err))
		}
	}

	if !rs.counted {
		return rs.fail(RestoreUncounted, -1, nil, "the old topic's partition count is unknown, and other nodes may hold more than the %d here; "+
			"give the number (Config.Partitions), or a partial restore (Partial) copies only these", len(rs.done.Partitions))
	}
	return nil
}

// make creates the topic, or finds it when resuming.
func (rs *restore) make(ctx context.Context) error {
	name := rs.cfg.Topic
	config := rs.cfg.Config
	config.Partitions = uint32(len(rs.done.Partitions))

	var err error
	if rs.cfg.Resume {
		rs.done.Topic, err = rs.m.active(ctx, name)
		if err == nil && len(rs.done.Topic.Partitions) != len(rs.done.Partitions) {
			err = rs.fail(RestoreDiffers, -1, nil, "the topic has %d partitions, but the restore has %d",
				len(rs.done.Topic.Partitions), len(rs.done.Partitions))
		}
		if !errors.Is(err, metastore.ErrTopicNotFound) {
			return err
		}
	}

	rs.done.Topic, err = rs.m.createTopic(ctx, name, config)
	if err != nil && rs.done.Topic.Name != "" {
		err = rs.fail(RestoreInterrupted, -1, err, "%s", wire.ErrorText(err))
	}
	if err == nil {
		rs.m.cfg.Logger.Info("created topic for quarantined records", zap.String("topic", name),
			zap.Stringer("incarnation", rs.done.Topic.Incarnation), zap.Strings("dirs", rs.cfg.Dirs))
	}
	return err
}

// appendAll restores all partitions, several at a time, and returns the first error.
func (rs *restore) appendAll(ctx context.Context) (err error) {
	codec := rs.m.cfg.limit().CopyCodec(MaxRecordSize)
	if rs.producer, err = rs.m.producers.New(producer.Config{Codec: codec}); err != nil {
		return err
	}
	defer func() { // ctx may have ended, so wait for batches in flight with a fresh timeout
		closing, cancel := clock.CancelAfter(context.WithoutCancel(ctx), rs.m.cfg.CallTimeout)
		defer cancel()
		_ = rs.producer.Close(closing)
	}()

	if rs.copier, err = rs.producer.NewCopier(ctx, rs.cfg.Topic); err != nil {
		return err
	}
	if have, want := rs.copier.Incarnation(), rs.done.Topic.Incarnation; have != want {
		return fmt.Errorf("topic: %q was recreated during the restore: incarnation %v, want %v", rs.cfg.Topic, have, want)
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var group sync.WaitGroup
	var once sync.Once
	slots := make(chan struct{}, restoresAtOnce)
	for i := range rs.done.Partitions {
		if p := &rs.done.Partitions[i]; p.Dir != "" {
			slots <- struct{}{}
			group.Go(func() {
				defer func() { <-slots }()
				if e := rs.appendPartition(ctx, p); e != nil {
					once.Do(func() { err = e; stop() })
				}
			})
		}
	}
	group.Wait()
	return err
}

// appendPartition appends the records of a log to its partition.
func (rs *restore) appendPartition(ctx context.Context, p *RestoredPartition) error {
	r, err := rs.m.quarantined.read(rs.sources[p.Partition])
	if err != nil {
		return err
	}
	defer r.Close()

	if rs.cfg.Resume {
		if err := rs.compare(ctx, p, r); err != nil {
			return err
		}
	}

	var chunk []Record
	size := 0
	limit := rs.copier.BatchBytes(p.Partition)
	for {
		record, err := r.nextReadable(ctx)
		n := record.Size() + wire.RecordOverhead
		if len(chunk) > 0 && (err != nil || size+n > limit) {
			if err := rs.append(ctx, p, chunk); err != nil {
				return err
			}
			chunk = chunk[:0]
			size = 0
		}

		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		chunk = append(chunk, record.Record)
		size += n
	}
}

// compare checks the records that an earlier call restored against the log, and advances r past
// them.
func (rs *restore) compare(ctx context.Context, p *RestoredPartition, r *QuarantineReader) error {
	differs := func(format string, args ...any) error {
		return rs.fail(RestoreDiffers, int(p.Partition), nil, format, args...)
	}

	at := TopicPartition{Topic: rs.cfg.Topic, Partition: p.Partition}
	end, err := rs.m.newReader(ctx, at, FromEnd())
	if err != nil {
		return err
	}
	defer end.Close()
	there, err := rs.m.newReader(ctx, at, FromStart())
	if err != nil {
		return err
	}
	defer there.Close()

	if there.address.Incarnation != rs.done.Topic.Incarnation || end.address.Incarnation != there.address.Incarnation {
		return fmt.Errorf("topic: %q was recreated during the restore", rs.cfg.Topic)
	}
	if there.Offset() != 0 {
		return differs("it begins at offset %d", there.Offset())
	}
	if end.Offset() == 0 {
		return nil
	}

	for have, err := range there.Records(ctx) {
		if err != nil {
			return err
		}
		want, err := r.nextReadable(ctx)
		if err != nil && err != io.EOF {
			return err
		}
		if err == io.EOF || !sameRecord(&have.Record, &want.Record) {
			return differs("the record at offset %d differs from the quarantined log", have.Offset)
		}

		p.Restored++
		p.Found++
		if have.Offset+1 >= end.Offset() {
			break
		}
	}
	return nil
}

// nextReadable returns the next record, skipping corrupt ranges.
func (r *QuarantineReader) nextReadable(ctx context.Context) (ReadRecord, error) {
	for {
		record, lost, err := r.recordOrLost(ctx)
		if lost == nil {
			return record, err
		}
	}
}

func sameRecord(a, b *Record) bool {
	same := func(a, b []byte) bool { return string(a) == string(b) && (a == nil) == (b == nil) }
	return same(a.Key, b.Key) && same(a.Value, b.Value) && a.Timestamp.Equal(b.Timestamp) &&
		slices.EqualFunc(a.Headers, b.Headers, func(a, b Header) bool { return a.Key == b.Key && same(a.Value, b.Value) })
}

// append appends one batch of records, retrying while the outcome is Retry.
func (rs *restore) append(ctx context.Context, p *RestoredPartition, records []Record) error {
	var at []Position
	err := request.Retrier{Again: request.NoEffect, Life: rs.m.lifetime}.Do(ctx, func() (err error) {
		at, err = rs.copier.Append(ctx, p.Partition, records)
		return err
	})
	switch {
	case err != nil:
		return err
	case at[0].Offset != storage.Offset(p.Restored):
		return rs.fail(RestoreDiffers, int(p.Partition), nil,
			"records were appended at offset %d instead of %d: another producer is writing to the topic", at[0].Offset, p.Restored)
	}
	p.Restored += uint64(len(records))
	return nil
}
