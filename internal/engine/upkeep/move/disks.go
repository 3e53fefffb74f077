package move

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// MethodDisk asks a node for its Disk. The request is empty. The body of the response is, in varints
// of which only the capacity is signed, and in ascending order of groups:
//
//	capacity | reserve | count | count x { group | bytes }
const MethodDisk = "topic.disk"

const (
	// emptyLog is the size in bytes below which a log counts as empty.
	emptyLog = 4 << 10
	// maxBytes bounds the sizes in a response, so that sums of them do not overflow.
	maxBytes = 1 << 56
	// reclaimWithin is how long a node may take to free the space of a replica that has left.
	reclaimWithin = time.Minute
)

// Disk is the space that a node has for partition logs, in bytes. A store's database counts as part of
// the log of its first partition, with which it moves.
type Disk struct {
	// Capacity is the size of the logs plus the free space above Reserve. Moves therefore do not change
	// it. It is negative if other files have taken part of the reserve.
	Capacity int64
	Reserve  int64
	Logs     map[storage.GroupID]int64 // without empty logs and unfinished copies

	reclaimed time.Time // monotonic; when the space of the replicas that have left should be free
}

func (d *Disk) encode() []byte {
	b := binary.AppendVarint(nil, d.Capacity)
	b = binary.AppendUvarint(b, uint64(d.Reserve))
	b = binary.AppendUvarint(b, uint64(len(d.Logs)))
	for _, group := range slices.Sorted(maps.Keys(d.Logs)) {
		b = binary.AppendUvarint(b, uint64(group))
		b = binary.AppendUvarint(b, uint64(d.Logs[group]))
	}
	return b
}

func decodeDisk(b []byte) (*Disk, error) {
	d := codec.NewDecoder(b, wire.Malformed("disk response"))
	disk := &Disk{
		Capacity: d.Varint(),
		Reserve:  int64(d.UvarintMax(maxBytes)),
		Logs:     map[storage.GroupID]int64{},
	}
	for range d.Count(2) {
		group := storage.GroupID(d.Uvarint())
		disk.Logs[group] = int64(d.UvarintMax(maxBytes))
	}
	return disk, d.End()
}

// DiskBytes returns the size of a replica's log, and of the store's database that moves with it.
func (mv *Mover) DiskBytes(r *local.Replica) int64 { return r.LogBytes() + mv.storeBytes(r) }

// LocalDisk returns the body of the response to MethodDisk, which is empty if the free space is
// unknown. It is safe for concurrent use.
func (mv *Mover) LocalDisk() []byte {
	if mv.Env.Store == nil { // a client
		return nil
	}
	space, err := mv.Env.Store.Space()
	if err != nil {
		return []byte{} // the node's own watch of its disk reports the error
	}

	d := Disk{
		Capacity: space.Left() - space.Reserve,
		Reserve:  space.Reserve,
		Logs:     map[storage.GroupID]int64{},
	}
	for _, r := range mv.Env.Replicas.All() {
		bytes := mv.DiskBytes(r)
		switch place := r.Where(); {
		case slices.Contains(addedBy(place.Target), r.ID):
			d.Capacity += bytes + max(r.Copied.Load()-r.LogBytes(), 0)
		case bytes >= emptyLog:
			d.Capacity += bytes
			d.Logs[place.Group] = bytes
		}
	}
	return d.encode()
}

// Disks asks the members that are not down for their disks. last is the previous result, or nil. A
// member that does not respond within the timeout keeps its entry from there, if it has one. The entry
// is nil for a member that cannot tell its free space. Disks is safe for concurrent use.
func (mv *Mover) Disks(last map[storage.NodeID]*Disk, timeout time.Duration) map[storage.NodeID]*Disk {
	nodes := map[storage.NodeID]bool{}
	for _, m := range mv.Env.Meta.Members() {
		if !m.Liveness.Down() {
			nodes[m.Node] = true
		}
	}

	disks := map[storage.NodeID]*Disk{}
	for node, body := range mv.callAll(nodes, MethodDisk, mv.LocalDisk, timeout) {
		if d, err := decodeDisk(body); err == nil {
			d.follow(last[node], time.Now())
			disks[node] = d
		} else if known, ok := last[node]; ok || body != nil {
			disks[node] = known
		}
	}
	return disks
}

// follow keeps the capacity of the previous response, if any, while the files of replicas that have left
// may remain. Otherwise a full node would seem no better for a move, and give up all its replicas.
func (d *Disk) follow(last *Disk, now time.Time) {
	if last == nil {
		return
	}

	d.reclaimed = last.reclaimed
	for group := range last.Logs {
		if d.Logs[group] == 0 {
			d.reclaimed = now.Add(reclaimWithin)
		}
	}
	if now.Before(d.reclaimed) {
		d.Capacity = max(d.Capacity, last.Capacity)
	}
}
