//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	storeTopic = "store"
	storeKeys  = 3
)

// A store is the clients and the history of a map with compare-and-set, kept in one
// compacted partition as in package compactedmap.
type store struct {
	p                          *pipeline
	clock                      atomic.Int64
	swaps, failures, compacted atomic.Int64

	mu    sync.Mutex
	byKey [storeKeys][]porcupine.Operation
}

// An access reads old from a key and, unless value is empty, replaces it.
type access struct {
	old, value string
	unknown    bool
}

// register is the model of one key. An access with an unknown outcome never returns, so
// the checker may place it last, where it has no visible effect.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		switch a := input.(access); {
		case state != a.old:
			return a.unknown, state
		case a.value != "":
			return true, a.value
		}
		return true, state
	},
}

func (s *store) record(key int, a access, began int64) {
	op := porcupine.Operation{Input: a, Call: began, Return: s.clock.Add(1)}
	if a.unknown {
		op.Return = math.MaxInt64
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byKey[key] = append(s.byKey[key], op)
}

// lookup returns the value of a key and the offset as of which it holds.
func (s *store) lookup(ctx context.Context, node int, key string) (value string, next int64, ok bool) {
	page, ok := s.p.scan(ctx, node, storeTopic, "")
	for _, r := range page.Records {
		next = r.Offset + 1
		if r.Key == key {
			value = r.Value
		}
	}
	// Compaction may have replaced a record by one beyond the scan, unless there is none.
	var ranges []struct{ End int64 }
	ok = ok && s.p.request(ctx, node, http.MethodGet, "/topics/"+storeTopic+"/offsets", nil, &ranges) == acked
	return value, next, ok && len(ranges) == 1 && ranges[0].End == next
}

// update reads a key through a node and tries to replace its value.
func (s *store) update(ctx context.Context, node int) {
	key := rand.IntN(storeKeys)
	began := s.clock.Add(1)
	old, next, ok := s.lookup(ctx, node, strconv.Itoa(key))
	if !ok {
		return
	}
	s.record(key, access{old: old}, began)
	const round = 100 * time.Millisecond // clients write together, so that they race
	if wait(ctx, time.Until(time.Now().Truncate(round).Add(round))) != nil {
		return
	}
	began = s.clock.Add(1)
	swap := access{old: old, value: fmt.Sprint(began)}
	body := map[string]any{"key": strconv.Itoa(key), "value": swap.value, "if_next": next}
	switch s.p.request(ctx, node, http.MethodPost, "/topics/"+storeTopic+"/put", body, nil) {
	case rejected:
		s.failures.Add(1)
	case acked:
		s.record(key, swap, began)
		if s.swaps.Add(1)%8 == 0 && s.p.request(ctx, node, http.MethodPost, "/topics/"+storeTopic+"/compact", nil, nil) == acked {
			s.compacted.Add(1)
		}
	default:
		swap.unknown = true
		s.record(key, swap, began)
	}
}

// check judges the history once the clients have ended.
func (s *store) check() error {
	for key, ops := range s.byKey {
		if result := porcupine.CheckOperationsTimeout(register, ops, time.Minute); result != porcupine.Ok {
			return fmt.Errorf("%s: the linearizability check of key %d gives %v: %+v", storeTopic, key, result, ops)
		}
	}
	if s.failures.Load() == 0 || s.compacted.Load() == 0 {
		return errors.New(storeTopic + " saw no conflict or no compaction")
	}
	fmt.Printf("campaign: %s is linearizable: %d swaps, %d rejected, %d compactions\n",
		storeTopic, s.swaps.Load(), s.failures.Load(), s.compacted.Load())
	return nil
}
