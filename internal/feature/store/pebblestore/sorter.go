package pebblestore

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
)

const (
	// maxSorted is how many bytes of keys and values a sorter holds before it passes them on.
	maxSorted = 256 << 10
	// maxSortedValue is the size in bytes above which copying a value costs more than sorting saves.
	maxSortedValue = 4 << 10
)

// A sorter is a Writer that passes its writes to another in the order of their keys, with the same effect.
//
// A batch's index and the memtable are skip lists, which skip the search for a key that directly follows the
// previous one. Commands alternate between tables, so in their own order every key takes two searches.
type sorter struct {
	to     Writer
	data   []byte // the keys and values of writes
	writes []heldWrite
}

// A heldWrite has offsets in sorter.data. Its key ends where its value starts.
type heldWrite struct {
	key     int
	value   int
	end     int
	deletes bool
}

// sorters keeps the buffers, so that an idle store has none.
var sorters = sync.Pool{New: func() any { return new(sorter) }}

func newSorter(to Writer) *sorter {
	s := sorters.Get().(*sorter)
	s.to = to
	return s
}

func (s *sorter) Set(key, value []byte) {
	if len(value) > maxSortedValue {
		s.flush() // an earlier write may have this key
		s.to.Set(key, value)
		return
	}
	s.hold(key, value, false)
}

func (s *sorter) Delete(key []byte) { s.hold(key, nil, true) }

func (s *sorter) DeleteRange(first, end []byte) {
	s.flush() // it must delete the earlier writes, and no later ones
	s.to.DeleteRange(first, end)
}

func (s *sorter) hold(key, value []byte, deletes bool) {
	start := len(s.data)
	s.data = append(s.data, key...)
	s.data = append(s.data, value...)
	s.writes = append(s.writes, heldWrite{
		key:     start,
		value:   start + len(key),
		end:     len(s.data),
		deletes: deletes,
	})

	if len(s.data) >= maxSorted {
		s.flush()
	}
}

func (s *sorter) keyOf(w heldWrite) []byte { return s.data[w.key:w.value] }

// flush passes on the writes that s holds.
func (s *sorter) flush() {
	// The writes of one key keep their order. Keys are not empty, so their offsets differ.
	slices.SortFunc(s.writes, func(a, b heldWrite) int {
		return cmp.Or(bytes.Compare(s.keyOf(a), s.keyOf(b)), a.key-b.key)
	})

	for _, w := range s.writes {
		if w.deletes {
			s.to.Delete(s.keyOf(w))
		} else {
			s.to.Set(s.keyOf(w), s.data[w.value:w.end])
		}
	}

	s.data = s.data[:0]
	s.writes = s.writes[:0]
}

// close flushes s, which must not be used again.
func (s *sorter) close() {
	s.flush()
	s.to = nil
	sorters.Put(s)
}
