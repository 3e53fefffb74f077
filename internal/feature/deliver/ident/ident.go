// Package ident identifies a record through all its deliveries to a queue or a consumer group, so that a store can mark
// it as handled.
//
// A record's [Place] is its offset and its era (see package era). The library also copies records, and a copy names the
// place of its original in a header (see header.go):
//
//	a queue's dead letter   is the same job for that queue, once it is redriven
//	a group's dead letter   has an ID of its own, but shares the named steps of the record that failed
//	a mirrored record       has its place in the source, because a restored destination gets it again at another offset
//
// A delivery costs no request. The eras of a partition are read when a store first asks for an ID.
package ident

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"sync/atomic"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

var errRecovered = raftlog.Refused(errors.New("the record was delivered before a forced recovery, which may have given its offset to another"))

// A Kind is the kind of a Reader. The values are stored.
type Kind string

// The kinds.
const (
	Queue Kind = "queue"
	Group Kind = "group"
)

// A Reader is a queue or a group, on one topic and on all that are restored from it.
type Reader struct {
	Kind  Kind
	Name  string
	Topic [8]byte // see lineage.Origin
}

// NewReader returns the reader with a name, on a topic.
func NewReader(kind Kind, name string, incarnation storage.Incarnation, topic string) Reader {
	return Reader{kind, name, lineage.Origin(incarnation, topic)}
}

// A Place is where a record was first appended.
type Place struct {
	Partition uint32
	Era       era.ID
	Offset    storage.Offset
}

// An ID stands for one record of one reader.
type ID struct {
	Reader
	Place
}

// A Source is a partition from which a reader gets records, in one recovery epoch. It is safe for concurrent use.
type Source struct {
	Reader
	Partition ext.Partition
	Epoch     uint32
	Host      ext.Host

	eras atomic.Pointer[era.Table] // nil until it is needed
}

// NewFixedSource returns a source without a cluster, whose records all have one era.
func NewFixedSource(r Reader, only era.ID) *Source {
	s := &Source{Reader: r}
	s.eras.Store(&era.Table{{ID: only, End: era.Open}})
	return s
}

func (s *Source) table(ctx context.Context) (era.Table, error) {
	if known := s.eras.Load(); known != nil {
		return *known, nil
	}

	table, err := s.Host.Eras(ctx, s.Partition)
	if err != nil {
		return nil, err
	}

	// A client can outlive a forced recovery. The new table would mark the record that has the offset now.
	if table.Current() != era.IDOf(s.Partition.Incarnation, s.Epoch) {
		return nil, errRecovered
	}
	s.eras.Store(&table)
	return table, nil
}

// A Delivery is a record as a handler has got it.
type Delivery struct {
	Source  *Source // nil if no queue or group has delivered the record
	Offset  storage.Offset
	Origins *Origins // may be nil
	Record  record.Record
	Attempt *Attempt // nil for a record from Poll

	// Watch, if it is not nil, begins to watch for calls that give the job back to its queue. The function that it
	// returns ends the watch, and reports whether there was such a call.
	Watch func() (end func() (returned bool))
}

// ID returns the identity of the record for its own reader. It may send a request, which needs cluster version 13.
func (d Delivery) ID(ctx context.Context) (ID, error) {
	id := ID{Reader: d.Source.Reader}
	if place, ok := d.Origins.place(); ok {
		id.Place = place
		return id, nil
	}

	table, err := d.Source.table(ctx)
	if err != nil {
		return id, err
	}

	first := d.FirstOffset()
	id.Place = Place{d.Source.Partition.Index, table.Of(first), first}

	// A letter from below cluster version 13 names no era. If its offset has been reused, the letter may be that of a lost
	// record, so only its contents can tell it from the record that is there now.
	if d.Origins.Redriven() && first >= table[0].End {
		id.Era = 0
		return id.WithContents(&d.Record), nil
	}
	return id, nil
}

// SharedID is like ID, but gives a group's dead letter the identity of the record that failed.
func (d Delivery) SharedID(ctx context.Context) (ID, error) {
	if d.Origins != nil && d.Origins.failed != nil {
		return *d.Origins.failed, nil
	}
	return d.ID(ctx)
}

// FirstOffset returns the offset that a job had before its first redrive.
func (d Delivery) FirstOffset() storage.Offset {
	if d.Origins.Redriven() {
		return d.Origins.firstOffset
	}
	return d.Offset
}

// IsFrom reports whether a cluster has delivered the record. A source without a cluster belongs to any.
func (d Delivery) IsFrom(cluster storage.ClusterID) bool {
	return d.Source.Host == nil || d.Source.Host.Env().Meta.ClusterID() == cluster
}

// MayHaveMoved reports whether another cluster may have delivered the record with an ID before, because its partition has
// been restored, and the record was not appended there since. It may send the same request as ID.
func (d Delivery) MayHaveMoved(ctx context.Context, id ID) (bool, error) {
	table, err := d.Source.table(ctx)
	return len(table) > 1 && id.Era != table.Current(), err
}

// WithContents returns id with an era that also depends on the contents of a record.
func (id ID) WithContents(r *record.Record) ID {
	sum := ContentDigest(r)
	id.Era = digest(binary.LittleEndian.AppendUint64(sum[:], uint64(id.Era)))
	return id
}

// ContentDigest returns the SHA-256 of a record's timestamp as a uvarint, and of its key and value after their lengths.
// Stored keys depend on it.
func ContentDigest(r *record.Record) [sha256.Size]byte {
	contents := codec.AppendUvarints(nil, uint64(r.Timestamp.UnixMilli()))
	return sha256.Sum256(codec.AppendBytes(codec.AppendBytes(contents, r.Key), r.Value))
}
