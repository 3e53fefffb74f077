package kvstate

import (
	"slices"
	"sort"
	"strings"
	"sync/atomic"
)

const (
	// maxSpans bounds a trace. It is halved when it has more.
	maxSpans = 128
	// spanKeyBytes is how much of a key a trace distinguishes.
	spanKeyBytes = 128
)

// A span says that no key in [first, last] has changed after a revision.
type span struct {
	first, last string
	revision    uint64
}

// A trace covers the keys that some changes have touched, and possibly others. Its spans are
// sorted and disjoint.
type trace []span

func shorten(key string) string { return key[:min(len(key), spanKeyBytes)] }

// from returns the index of the first span that does not end before key.
func (t trace) from(key string) int {
	return sort.Search(len(t), func(i int) bool { return t[i].last >= key })
}

// with adds a span, and joins it with those that it overlaps. It reuses t.
func (t trace) with(s span) trace {
	i := t.from(s.first)
	j := i
	for ; j < len(t) && t[j].first <= s.last; j++ {
		s = s.join(t[j])
	}
	if t = slices.Replace(t, i, j, s); len(t) > maxSpans {
		return t.halve()
	}
	return t
}

func (s span) join(o span) span {
	return span{min(s.first, o.first), max(s.last, o.last), max(s.revision, o.revision)}
}

// halve joins the neighbors that share the longest prefixes, which keeps different directories apart.
func (t trace) halve() trace {
	shared := make([]int, len(t)-1)
	for i := range shared {
		a := t[i].last
		b := t[i+1].first
		for shared[i] < min(len(a), len(b)) && a[shared[i]] == b[shared[i]] {
			shared[i]++
		}
	}
	median := slices.Sorted(slices.Values(shared))[len(shared)/2]

	joined := t[:1]
	for i, s := range t[1:] {
		last := &joined[len(joined)-1]
		if shared[i] >= median {
			*last = last.join(s)
		} else {
			joined = append(joined, s)
		}
	}
	clear(t[len(joined):])
	return joined
}

// A part is the trace of the changes up to a revision.
type part struct {
	trace
	end uint64
}

// traces remember roughly which keys the trimmed history has changed, so that a watcher of other keys
// can skip it. They are local and in memory, and can only err towards StatusCompacted.
//
// Only untouched may run concurrently with other methods.
type traces struct {
	current trace  // since the last of parts
	parts   []part // the complete parts of the history
	trimmed atomic.Pointer[trimmed]
}

// trimmed is the trace of the changes after since that have left the history. It is immutable.
type trimmed struct {
	trace
	since uint64
}

// reset forgets everything up to the store's revision.
func (t *traces) reset(revision uint64) {
	t.current = nil
	t.parts = nil
	t.trimmed.Store(&trimmed{since: revision})
}

func (t *traces) add(key string, revision uint64) {
	key = shorten(key)
	if i := t.current.from(key); i < len(t.current) && t.current[i].first <= key {
		t.current[i].revision = revision
		return
	}
	key = strings.Clone(key)
	t.current = t.current.with(span{key, key, revision})
}

// endPart completes a part of the history, and accounts for the trimming of those up to floor.
func (t *traces) endPart(revision, floor uint64) {
	t.parts = append(t.parts, part{t.current, revision})
	t.current = nil

	for len(t.parts) > 0 && t.parts[0].end <= floor {
		next := *t.trimmed.Load()
		next.trace = slices.Clone(next.trace)
		for _, s := range t.parts[0].trace {
			next.trace = next.with(s)
		}
		t.trimmed.Store(&next)
		t.parts = slices.Delete(t.parts, 0, 1)
	}
}

// untouched reports whether it is certain that the trimmed history has no change that q selects.
func (t *traces) untouched(q Request) bool {
	all := t.trimmed.Load()
	for _, s := range all.trace[all.from(shorten(q.First)):] {
		if q.End != "" && s.first >= q.End {
			break
		}
		if s.revision > q.After {
			return false
		}
	}

	// Nothing is known of the changes before this replica started.
	return q.After >= all.since
}
