package stores

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
)

// A Size says how large the response to a Read may be, so that large ones do not delay writes and renewals.
type Size uint8

const (
	// SizeValues is for a few values, which are as large as the store's others. A long poll is expected to wait.
	SizeValues Size = iota
	// SizePage is for a part of a listing, or of a backlog of changes.
	SizePage
	// SizeSmall is for a response of at most a few KiB, and for the result of a command, which must not wait for reads.
	SizeSmall
)

const (
	// smallReadBytes bounds the values in flight that travel with the small calls, where they need not wait for the
	// node's readers. Each read counts as at least minReadBytes, since its size is only a prediction.
	smallReadBytes = 64 << 10
	minReadBytes   = 4 << 10
)

// readSizes predicts the sizes of a handle's remote reads. It is safe for concurrent use.
type readSizes struct {
	values, pages netaddr.Flow
	small         atomic.Int64 // see smallReadBytes
}

// pageDelay returns the time that a replica gets for a page, on top of its head start and its timeout.
func (s *readSizes) pageDelay(ctx context.Context) time.Duration {
	now := time.Now()
	delay := s.pages.Delay(now)

	// The replica may have died since the last page, so the next replica must still get time.
	if deadline, ok := ctx.Deadline(); ok {
		return max(min(delay, deadline.Sub(now)/4), 0)
	}
	return delay
}

// begin returns the mark of a remote read, or nil if it needs none. The caller must pass the response to end, or
// nil if there is none.
func (s *readSizes) begin(size Size, waits bool) (_ *netaddr.Bulk, end func(response []byte)) {
	ignore := func([]byte) {}
	switch {
	case size == SizeSmall:
		return nil, ignore
	case size == SizePage && waits:
		return &netaddr.Bulk{Flow: &s.pages}, ignore
	case size == SizePage:
		sent := time.Now()
		return &netaddr.Bulk{Flow: &s.pages}, func(response []byte) {
			if response != nil {
				s.pages.NoteTime(len(response), sent, time.Now())
			}
		}
	case waits:
		return &netaddr.Bulk{UsuallySmall: true}, ignore
	}

	var bulk *netaddr.Bulk
	bytes := int64(max(s.values.Expected(), minReadBytes))
	if s.small.Add(bytes) > smallReadBytes {
		s.small.Add(-bytes)
		bytes = 0
		bulk = &netaddr.Bulk{Flow: &s.values, UsuallySmall: true}
	}

	return bulk, func(response []byte) {
		s.small.Add(-bytes)
		if response != nil {
			s.values.Note(len(response))
		}
	}
}
