// Package bucket has an object store in memory whose requests can fail, for tests of package
// topic/archive, and the checks that every store must pass.
package bucket

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// ErrDown is the error of a store that is unavailable.
var ErrDown = errors.New("bucket: 503 service unavailable")

// A Request is a call of the store. Op is "create", "get", "list" or "delete".
type Request struct{ Op, Key string }

// Is reports whether r has an operation, and its key contains a text.
func (r Request) Is(op, text string) bool { return r.Op == op && strings.Contains(r.Key, text) }

// A Fault stands between a request and the store. It calls do to let the request take effect, and returns
// what the caller gets.
type Fault func(ctx context.Context, r Request, do func() error) error

// Down fails every request.
func Down(context.Context, Request, func() error) error { return ErrDown }

// A Memory implements archive.Store. The zero value is empty. It is safe for concurrent use.
type Memory struct {
	fault atomic.Pointer[Fault]

	mu       sync.Mutex
	objects  map[string][]byte
	requests map[string]int
}

// SetFault replaces the fault. nil removes it.
func (m *Memory) SetFault(f Fault) { m.fault.Store(&f) }

// Requests returns how many requests of an operation were made, or of all if op is empty. A listing counts
// once for each 1,000 keys, as in S3.
func (m *Memory) Requests(op string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.requests[op]
}

// Keys returns the sorted keys that contain a text.
func (m *Memory) Keys(text string) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.objects)), func(key string) bool { return !strings.Contains(key, text) })
}

// Change replaces an object with the result of f, or removes it if that is nil.
func (m *Memory) Change(key string, f func([]byte) []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.objects[key] = f(m.objects[key]); m.objects[key] == nil {
		delete(m.objects, key)
	}
}

func (m *Memory) serve(ctx context.Context, r Request, effect func() error) error {
	m.mu.Lock()
	if m.objects == nil {
		m.objects = map[string][]byte{}
		m.requests = map[string]int{}
	}
	m.requests[r.Op]++
	m.requests[""]++
	m.mu.Unlock()
	do := func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		return effect()
	}
	if f := m.fault.Load(); f != nil && *f != nil {
		return (*f)(ctx, r, do)
	}
	return do()
}

func (m *Memory) Create(ctx context.Context, key string, data []byte) error {
	data = append([]byte{}, data...)
	return m.serve(ctx, Request{"create", key}, func() error {
		if m.objects[key] != nil {
			return fs.ErrExist
		}
		m.objects[key] = data
		return nil
	})
}

func (m *Memory) Get(ctx context.Context, key string) ([]byte, error) {
	var data []byte
	err := m.serve(ctx, Request{"get", key}, func() error {
		if data = bytes.Clone(m.objects[key]); data == nil {
			return fs.ErrNotExist
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return data, nil
}

func (m *Memory) List(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		var keys []string
		err := m.serve(ctx, Request{"list", prefix}, func() error {
			for key := range m.objects {
				if strings.HasPrefix(key, prefix) {
					keys = append(keys, key)
				}
			}
			m.requests["list"] += len(keys) / 1000
			m.requests[""] += len(keys) / 1000
			return nil
		})
		if err != nil {
			yield("", err)
			return
		}
		for _, key := range keys {
			if !yield(key, nil) {
				return
			}
		}
	}
}

func (m *Memory) Delete(ctx context.Context, key string) error {
	return m.serve(ctx, Request{"delete", key}, func() error { delete(m.objects, key); return nil })
}
