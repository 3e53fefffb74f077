package leasestate

import (
	"time"

	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A fencing token is a sum whose terms only rise:
//
//	before a restore   (epoch + bias)<<48 + offset + 1
//	after it           base + epoch<<36 + bias<<48 + offset + 1
//
// Two restores of one backup have the same log, so only base tells them apart. It is the time of the
// restore in Unix nanoseconds, which passes faster than any set hands out tokens.
//
// The constants in this file are part of the format.
const (
	// restoredEpochBits is the weight of the epoch after a restore. It exceeds the commands that a forced recovery
	// can lose. As a time it is only a minute, so a restore soon outranks the recoveries of an earlier one.
	restoredEpochBits = 36
	// absorbedBias is the part of the bias that a first restore moves into base. As a time it is the year 2006.
	absorbedBias = 1 << 12
	// maxBase is a time in the year 2113. It keeps tokens within int64, and within the reach of OpAdvance.
	maxBase = MaxToken - 1<<56
)

// Holds reports whether a topic holds a set of leases.
func Holds(topic string, c metastore.TopicConfig) bool {
	return reserved.Kind(topic, c) == reserved.LeaseKind
}

// Restored returns the command that a restore appends to the log of a set, at the time now.
func Restored(now time.Time) []byte {
	nanoseconds := min(max(now.Sub(time.Unix(0, 0)), 0), maxBase) // unlike UnixNano, Sub does not overflow
	return Command{Op: OpRestored, Lease: Lease{Token: uint64(nanoseconds)}}.Encode()
}

// token returns the token of a lease that a command grants.
func (t *table) token(epoch uint32, offset storage.Offset) uint64 {
	if t.base == 0 {
		return stores.Revision(epoch+t.bias, offset)
	}
	return t.base + uint64(epoch)<<restoredEpochBits + stores.Revision(t.bias, offset)
}

// advance makes later tokens greater than past.
func (t *table) advance(past uint64, epoch uint32, offset storage.Offset) {
	if t.base == 0 {
		if above := stores.EpochOf(past) + 1; above > epoch+t.bias {
			t.bias = above - epoch
		}
		return
	}

	// Raising base instead would hide the times of the next restores.
	if current := t.token(epoch, offset); past > current {
		t.bias += stores.EpochOf(past-current) + 1
	}
}

// rebase makes later tokens greater than the time of a restore. It never lowers them, however wrong that time is.
func (t *table) rebase(restoredAt uint64, epoch uint32) {
	// The epoch loses its weight, so base must make up for it. Any right time also covers a small
	// bias, which would otherwise put a later restore of an older backup behind this one.
	if t.base == 0 {
		absorbed := min(t.bias, absorbedBias)
		t.base = stores.Revision(epoch+absorbed, 0)
		t.bias -= absorbed
	}

	t.base = max(t.base, restoredAt)
}
