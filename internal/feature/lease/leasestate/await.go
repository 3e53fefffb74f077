package leasestate

import (
	"context"
	"encoding/binary"
	"math"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
)

// A request can also wait, for up to MaxWait, for a waiter's turn or, if its ticket is 0, for a name
// to have another token:
//
//	request  3(1) | name | ticket | token
const awaitRequest = 3

// NoToken is neither the token of a lease nor the 0 of a free name.
const NoToken = math.MaxUint64

// AwaitTurn returns the request of a waiter. Unless the response has StatusQueued, the waiter must
// repeat its OpQueue.
func AwaitTurn(name string, ticket uint64) []byte { return encodeAwait(subject{name, ticket}, 0) }

// AwaitHolder returns a request for the holder of a name, which waits while that has a token.
func AwaitHolder(name string, token uint64) []byte { return encodeAwait(subject{name: name}, token) }

func encodeAwait(on subject, token uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(codec.AppendBytes([]byte{awaitRequest}, on.name), on.ticket), token)
}

// A subject is what a request waits for: the turn of a waiter, or with ticket 0 a change of holder.
type subject struct {
	name   string
	ticket uint64
}

// A poll is the requests that wait for a subject.
type poll struct {
	woken    chan struct{}
	requests int
}

func (s *store) await(ctx context.Context, request []byte) (_ []byte, err error) {
	d := codec.NewDecoder(request[1:], errMalformed)
	on := subject{d.String(MaxName), d.Uvarint()}
	token := d.Uvarint()
	if d.End() != nil {
		return Response{Status: StatusMalformed}.encode(), nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	waits := func() bool { return on.ticket != 0 && s.table.queues[on.name].waits(on.ticket) }
	if waits() || (on.ticket == 0 && s.table.leases[on.name].Token == token) {
		err = s.sleep(ctx, on, MaxWait)
	}
	if waits() {
		return Response{Status: StatusQueued, Token: on.ticket}.encode(), err
	}
	return s.table.describe(on.name, StatusHeld).encode(), err
}

// sleep unlocks s.mu until a subject is woken, for at most d.
func (s *store) sleep(ctx context.Context, on subject, d time.Duration) error {
	p := s.polls[on]
	if p == nil {
		p = &poll{woken: make(chan struct{})}
		s.polls[on] = p
	}
	p.requests++
	s.mu.Unlock()
	err := clock.Sleep(ctx, d, p.woken)
	s.mu.Lock()
	p.requests--
	if p.requests == 0 && s.polls[on] == p {
		delete(s.polls, on)
	}
	return err
}

// wake ends the sleep of the requests for a subject. s.mu is locked.
func (s *store) wake(on subject) {
	if p := s.polls[on]; p != nil {
		close(p.woken)
		delete(s.polls, on)
	}
}
