package metastore

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// view gives read access to a state.
type view interface {
	// get returns the value of key, or nil. The caller must not modify it.
	get(key []byte) ([]byte, error)
	// scan calls f for each key with the prefix, in ascending order, until f returns an error.
	// f must not retain its arguments.
	scan(prefix []byte, f func(key, value []byte) error) error
}

// tx buffers the writes of one or more commands on top of a view. It is itself a view, so later
// commands see earlier writes.
//
// If a typed accessor cannot read or decode a value, the state is corrupt. The error is stored
// in err, and accessors return zero values from then on. The caller must check err before using
// any result.
type tx struct {
	base    view
	writes  map[string][]byte // a nil value is a deletion
	changes []change          // updates for the catalog
	keep    bool              // keep the writes even though the command was rejected
	avoid   *avoidance        // set while a placeAvoiding command is applied
	err     error
}

func newTx(base view) *tx { return &tx{base: base, writes: map[string][]byte{}} }

// mergeInto copies t's writes and changes to its parent transaction.
func (t *tx) mergeInto(below *tx) {
	maps.Copy(below.writes, t.writes)
	below.changes = append(below.changes, t.changes...)
}

func (t *tx) get(key []byte) ([]byte, error) {
	if v, ok := t.writes[string(key)]; ok {
		return v, nil
	}
	return t.base.get(key)
}

func (t *tx) scan(prefix []byte, f func(key, value []byte) error) error {
	// Merge the buffered keys into the scan of the base, in key order.
	buffered := t.written(string(prefix))
	err := t.base.scan(prefix, func(key, value []byte) error {
		for len(buffered) > 0 && buffered[0] < string(key) {
			if err := t.emit(buffered[0], f); err != nil {
				return err
			}
			buffered = buffered[1:]
		}
		if len(buffered) > 0 && buffered[0] == string(key) {
			return nil // the buffered value is emitted next
		}
		return f(key, value)
	})

	for _, key := range buffered {
		if err != nil {
			return err
		}
		err = t.emit(key, f)
	}
	return err
}

// written returns the sorted keys with the prefix that t has written or deleted.
func (t *tx) written(prefix string) (keys []string) {
	for key := range t.writes {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (t *tx) emit(key string, f func(key, value []byte) error) error {
	if v := t.writes[key]; v != nil {
		return f([]byte(key), v)
	}
	return nil
}

func (t *tx) put(key, value []byte) { t.writes[string(key)] = value }
func (t *tx) remove(key []byte)     { t.writes[string(key)] = nil }

// fail records err unless an error is already set.
func (t *tx) fail(err error) {
	if t.err == nil {
		t.err = err
	}
}

// record reads and decodes the value of key, and reports whether it exists.
func record[T any](t *tx, key []byte, decode func(*decoder) T) (v T, ok bool) {
	if t.err != nil {
		return v, false
	}

	b, err := t.get(key)
	if err != nil {
		t.fail(err)
	}
	if err != nil || b == nil {
		return v, false
	}

	d := newDecoder(b)
	got := decode(&d)
	if err := d.End(); err != nil {
		t.fail(corrupt("key %q: %w", key, err))
		return v, false
	}
	return got, true
}

// must is like record, but treats a missing key as corruption.
func must[T any](t *tx, key []byte, decode func(*decoder) T) T {
	v, ok := record(t, key, decode)
	if !ok {
		t.fail(corrupt("key %q is missing", key))
	}
	return v
}

func (t *tx) topic(i raftlog.Incarnation) (topicHead, bool) {
	return record(t, keyIncarnation(tableTopic, i), (*decoder).topicRecord)
}

func (t *tx) tombstone(i raftlog.Incarnation) (name string, ok bool) {
	return record(t, keyIncarnation(tableTombstone, i), (*decoder).tombstone)
}

// named returns the incarnation of the topic with the given name, ignoring case.
func (t *tx) named(name string) (raftlog.Incarnation, bool) {
	return record(t, keyName(name), func(d *decoder) raftlog.Incarnation { return d.id16() })
}

func (t *tx) partition(i raftlog.Incarnation, index uint32) Partition {
	return must(t, keyPartition(i, index), func(d *decoder) Partition { return d.partition(index) })
}

func (t *tx) load(n raftlog.NodeID) load {
	v, _ := record(t, keyNode(tableLoad, n), (*decoder).load)
	return v
}

func (t *tx) putLoad(n raftlog.NodeID, l load) { t.put(keyNode(tableLoad, n), l.encode()) }

func (t *tx) cluster() cluster { return must(t, []byte{tableCluster}, (*decoder).cluster) }

func (t *tx) applied() (applied, bool) {
	return record(t, []byte{tableApplied}, (*decoder).applied)
}

func (t *tx) format() format { return must(t, []byte{tableFormat}, (*decoder).format) }

// next allocates the next ID of a sequence.
func (t *tx) next(c counter) uint64 {
	key := []byte{tableCounter, byte(c)}
	n := must(t, key, (*decoder).Uvarint)
	if n > maxCounter {
		t.fail(corrupt("counter %q is exhausted", byte(c)))
	}
	t.put(key, appendUint(nil, n+1))
	return makeID(t.cluster().Epoch, n)
}

// change describes one update for the catalog and its watchers.
type change struct {
	created  *Topic
	replaced *Topic     // an existing topic with new raft groups
	state    TopicState // new state of the topic; TopicDeleted removes it
	// deletion is the topic's soft deletion. It is set together with state.
	deletion  Deletion
	moved     *Partition          // new value of one of the topic's partitions
	config    *topicHead          // new Config, MinReplicas, attachments and visibility of the topic
	topic     raftlog.Incarnation // the topic to which state, moved and config apply
	members   bool                // a member's record or liveness changed
	departure bool                // a member's Departure changed; implies members
	cluster   bool                // the cluster version or the recoveries changed
	quiet     bool                // does not affect placement, so watchers are not woken
}

// summary holds the parts of the catalog that are replaced as a whole.
type summary struct {
	members     []Member // nil if unchanged
	cluster     cluster
	nextReplica uint64
	newest      CommandType // newest type ever applied
	recoveries  []Recovery  // sorted by epoch; nil if unchanged
}

// summary returns the summary of the state, including t's writes.
func (t *tx) summary() (n summary) {
	if slices.ContainsFunc(t.changes, func(c change) bool { return c.members }) {
		n.members = t.members()
	}
	if slices.ContainsFunc(t.changes, func(c change) bool { return c.cluster }) {
		n.recoveries = t.recoveries()
	}

	n.cluster, _ = record(t, []byte{tableCluster}, (*decoder).cluster) // missing if the state is empty
	f, _ := record(t, []byte{tableFormat}, (*decoder).format)
	n.newest = f.Newest
	n.nextReplica, _ = record(t, []byte{tableCounter, byte(counterReplica)}, (*decoder).Uvarint)
	return n
}

// notifies reports whether t's changes must wake watchers.
func (t *tx) notifies() bool {
	return slices.ContainsFunc(t.changes, func(c change) bool { return !c.quiet })
}

// departures returns the number of changes in t to members' decommission state.
func (t *tx) departures() (n uint64) {
	for _, c := range t.changes {
		if c.departure {
			n++
		}
	}
	return n
}

// dump calls f for every key and value of v, and verifies their order.
func dump(v view, f func(key, value []byte) error) error {
	var last []byte
	return v.scan(nil, func(key, value []byte) error {
		if last != nil && bytes.Compare(last, key) >= 0 {
			return corrupt("key %q follows %q", key, last)
		}
		last = append(last[:0], key...)
		return f(key, value)
	})
}
