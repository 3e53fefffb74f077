package metastore

import (
	"strconv"

	"github.com/stelelog/stele/raftlog"
)

// ProducerID identifies a producer and is never reused. A named producer keeps its ID and gets
// a higher epoch at each start.
type ProducerID uint64

func (p ProducerID) String() string { return "p" + strconv.FormatUint(uint64(p), 10) }

// counter identifies an ID sequence. The values are stored in keys.
type counter byte

const (
	counterNode     counter = 'n'
	counterGroup    counter = 'g'
	counterReplica  counter = 'r'
	counterProducer counter = 'p'
)

// IDs carry the recovery epoch in their top bits, so they stay unique when a forced recovery
// rewinds a counter.
const (
	counterBits = 48
	maxCounter  = 1<<counterBits - 1
	maxEpoch    = 1<<(64-counterBits) - 1
)

// makeID combines a recovery epoch and a counter value.
func makeID(epoch, n uint64) uint64 { return epoch<<counterBits | n }

// splitID is the inverse of makeID.
func splitID(id uint64) (epoch, n uint64) { return id >> counterBits, id & maxCounter }

// firstGroup is the first group ID for partitions. Lower IDs are reserved.
const firstGroup = uint64(raftlog.MetadataGroup) + 1
