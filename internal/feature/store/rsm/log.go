package rsm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// The partitions of a state machine's topic.
const (
	commands  = 0
	snapshots = 1
)

const (
	// MaxName bounds the name of a machine, in bytes.
	MaxName = 128
	// readBytes is the size of a read, and so of the entries between two calls of Commit.
	readBytes = 256 << 10
)

// TopicName returns the topic of the machine with a kind and name, or an
// *metastore.InvalidError.
func TopicName(kind, name string) (string, error) {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
	if name == "" || len(name) > MaxName || strings.Trim(name, letters) != "" {
		return "", &metastore.InvalidError{
			Field:   "name",
			Value:   fmt.Sprintf("%.200q", name),
			Allowed: "1 to 128 of A-Z a-z 0-9 . _ -",
		}
	}
	return reserved.Prefix + kind + "." + name, nil
}

// Ensure returns a machine's topic. If there is none, it creates it with the given number
// of replicas, or the default if that is 0.
func Ensure(ctx context.Context, m *topic.Manager, name string, replicas uint32) (metastore.Topic, error) {
	host := m.Internals()

	found, err := host.Topics(ctx, name)
	if errors.Is(err, metastore.ErrTopicNotFound) {
		_, err = m.CreateTopic(reserved.Permit(ctx), name, metastore.TopicConfig{Partitions: reserved.Partitions, Replicas: replicas})
		if err == nil || errors.Is(err, metastore.ErrTopicExists) {
			exists := err
			if found, err = host.Topics(ctx, name); exists != nil && errors.Is(err, metastore.ErrTopicNotFound) {
				err = nameTaken(host.Env().Meta, name, exists)
			}
		}
	}

	switch {
	case err != nil:
		return metastore.Topic{}, err
	case !reserved.HoldsMachine(&found[0]):
		return metastore.Topic{}, fmt.Errorf("%w: %q does not hold a state machine", metastore.ErrTopicExists, name)
	case replicas != 0 && replicas != found[0].Config.Replicas:
		host.Env().Logger.Warn("Replicas applies only to a new store or state machine; change it with stele resize",
			zap.String("topic", name), zap.Uint32("current", found[0].Config.Replicas), zap.Uint32("declared", replicas))
	}
	return found[0], nil
}

// nameTaken gives err, which says that a name is taken although no topic has it, its outcome. That
// is Refused if the name is taken in another case. Otherwise a restore has it, which will end.
func nameTaken(meta *metastore.Store, name string, err error) error {
	if slices.ContainsFunc(meta.Topics(), func(t metastore.Topic) bool { return t.Name != name && strings.EqualFold(t.Name, name) }) {
		return err
	}
	return raftlog.Retry(fmt.Errorf("%q is being restored from a backup: %w", name, err))
}

// A Log is one incarnation of a machine's topic. It is safe for concurrent use.
type Log struct {
	env     ext.Env
	manager *topic.Manager
	host    access.Topics
	topic   metastore.Topic
	writers writers
	limiter *overload.Limiter
}

// OpenLog returns the log in t, which must hold a machine. It does no I/O. The caller must close
// it.
func OpenLog(m *topic.Manager, t metastore.Topic) (*Log, error) {
	host := m.Internals()
	env := host.Env()
	l := &Log{
		env:     env,
		manager: m,
		host:    host,
		topic:   t,
		limiter: host.Overload().NewLimiter(env.Life, overload.Name(t.Name, commands)),
	}
	_, err := l.writer(ordinary)
	return l, err
}

// Limiter returns the limiter of the host's commands. The library's own commands do not pass it.
func (l *Log) Limiter() *overload.Limiter { return l.limiter }

func abort(p *topic.Producer) {
	ctx, cancel := context.WithTimeout(context.Background(), 0) // a mere cancellation would let it deliver
	defer cancel()
	_ = p.Close(ctx) // each pending call reports its own outcome
}

// Append commits a command, once, and returns its offset. The caller releases the receipt when it has
// the command's result, so that its next command can share a batch with those that are waiting.
func (l *Log) Append(ctx context.Context, command []byte) (storage.Offset, producer.Receipt, error) {
	return l.append(ctx, envelope{kind: kindCommand}, command)
}

// append commits an entry. It sets the tag and the recovery epoch of e.
func (l *Log) append(ctx context.Context, e envelope, value []byte) (storage.Offset, producer.Receipt, error) {
	if len(value) > MaxCommand {
		return 0, producer.Receipt{}, &topic.TooLargeError{Record: -1, Size: len(value), Max: MaxCommand}
	}

	e.tag = tagOf(l.topic.Incarnation)
	e.recovery = uint32(l.env.Meta.Epoch())
	return l.write(ctx, commands, topic.Record{Key: e.encode(), Value: value})
}

func tagOf(id storage.Incarnation) uint32 { return binary.LittleEndian.Uint32(id[:]) | 1 }

// CommandRecord returns the record of a command, for a restore to load into partition 0 of a
// topic. recovery is the cluster's recovery epoch.
func CommandRecord(id storage.Incarnation, recovery uint32, command []byte) topic.Record {
	return topic.Record{Key: envelope{kind: kindCommand, tag: tagOf(id), recovery: recovery}.encode(), Value: command}
}

func (l *Log) produce(ctx context.Context, p *topic.Producer, partition uint32, r topic.Record) (storage.Offset, producer.Receipt, error) {
	if ctx == nil {
		return 0, producer.Receipt{}, topic.ErrNoContext
	}
	if purposeOf(ctx) == removal {
		r.Headers = []topic.Header{{Key: batch.RemovalHeader}}
	}

	// A producer finds its topic by name, which a new topic may have taken.
	if t, err := l.env.Meta.TopicByIncarnation(l.topic.Incarnation); err == nil && t.State != metastore.TopicActive {
		return 0, producer.Receipt{}, topic.ErrTopicDeleted
	}
	return (*producer.Producer)(p).ProduceAndHold(reserved.Permit(ctx), l.topic.Name, partition, r)
}

// Commands returns the partition that holds the commands.
func (l *Log) Commands() ext.Partition { return l.partition(commands) }

func (l *Log) partition(index uint32) ext.Partition {
	return ext.Partition{Incarnation: l.topic.Incarnation, Index: index}
}

// Leads reports whether this node leads the partition that holds the commands.
func (l *Log) Leads() bool {
	_, leads := l.host.Leads(l.Commands())
	return leads
}

// bounds returns a partition's first offset and its linearizable end.
func (l *Log) bounds(ctx context.Context, partition uint32) (start, end storage.Offset, err error) {
	return l.host.Open(&l.topic, partition).Bounds(ctx)
}

// trim removes what precedes a snapshot.
func (l *Log) trim(ctx context.Context, to extent) error {
	if to == (extent{}) {
		return nil
	}

	// The commands go first: if they are held, the snapshots that a replica restores must stay too.
	if err := l.host.Loader.Trim(ctx, l.partition(commands), to.next); err != nil {
		return err
	}
	return l.host.Loader.Trim(ctx, l.partition(snapshots), to.first)
}

// A cursor reads the records of a partition. They stay valid.
type cursor struct {
	log     tap.Log
	next    storage.Offset
	rest    []byte // batches
	stamp   int64  // of the current record, in Unix ms
	records batch.Records
}

// A reader reads both partitions for one goroutine. It remembers their ends and which replicas
// respond, so a stalled replica delays it once and not at every step.
type reader struct {
	env  *ext.Env
	logs [2]tap.Log // by partition
}

func (l *Log) newReader() reader {
	return reader{&l.env, [2]tap.Log{l.host.Open(&l.topic, commands), l.host.Open(&l.topic, snapshots)}}
}

func (r reader) newCursor(partition uint32, from storage.Offset) *cursor {
	return &cursor{log: r.logs[partition], next: from}
}

// errTrimmed means that the records that a cursor needs were removed.
var errTrimmed = raftlog.Retry(errors.New("state: the log was trimmed"))

// fetch waits for more records. Its errors are errTrimmed, final, or due to ctx.
func (c *cursor) fetch(ctx context.Context) error {
	for pause := new(backoff.Request); ; pause.Wait(ctx, nil) {
		node, err := c.log.Await(ctx, c.next)
		if err != nil {
			return err
		}
		got, err := c.log.Read(ctx, node, ext.Position{Mark: ext.Mark{Offset: c.next}}, readBytes)
		if out, ok := errors.AsType[*topic.OutOfRangeError](err); ok && out.Start > c.next {
			return errTrimmed
		}
		if err == nil || raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
			c.rest = got.Batches
			return err
		}
	}
}

// step returns the next fetched record, whose offset is c.next-1, or nil if there is none.
func (c *cursor) step() (*topic.Record, error) {
	for {
		for c.records.Next() {
			switch offset := c.records.Offset(); {
			case offset > c.next:
				return nil, fmt.Errorf("%w: offset %d follows %d", errMalformed, offset, c.next-1)
			case offset == c.next:
				c.next++
				return c.records.Record(), nil
			}
		}
		if err := c.records.Err(); err != nil || len(c.rest) == 0 {
			return nil, err
		}

		var b batch.Batch
		b, c.rest = batch.Split(c.rest)
		c.stamp = b.Stamp()
		c.records.Detach() // machines may keep the commands of the last batch
		c.records.Reset(b)
	}
}

// read returns the next record, waiting for it if necessary.
func (c *cursor) read(ctx context.Context) (*topic.Record, error) {
	for {
		r, err := c.step()
		if r == nil && err == nil {
			err = c.fetch(ctx)
		}
		if r != nil || err != nil {
			return r, err
		}
	}
}
