package lanes

import (
	"maps"
	"slices"
)

// A fifo is a queue whose memory follows its length. The zero value is empty.
type fifo[T any] struct {
	items []T
	head  int
}

func (f *fifo[T]) len() int { return len(f.items) - f.head }

// all returns the items, the first first. The result is borrowed.
func (f *fifo[T]) all() []T { return f.items[f.head:] }

func (f *fifo[T]) push(v T) { f.items = append(f.items, v) }

func (f *fifo[T]) pop() T {
	v := f.items[f.head]
	if f.head++; f.head > len(f.items)/2 {
		f.replace(f.all())
	}
	return v
}

// replace gives f a copy of some items.
func (f *fifo[T]) replace(items []T) { *f = fifo[T]{items: append([]T(nil), items...)} }

// remove drops the items that match.
func (f *fifo[T]) remove(match func(T) bool) {
	if kept := slices.DeleteFunc(f.all(), match); len(kept) < f.len() {
		f.replace(kept)
	}
}

// A heap has its element of the least rank first. Package container/heap would allocate for each element.
type heap[T any] []ranked[T]

type ranked[T any] struct {
	rank  int64
	value T
}

func (h *heap[T]) push(rank int64, v T) {
	*h = append(*h, ranked[T]{rank, v})

	s := *h
	for i := len(s) - 1; i > 0; {
		parent := (i - 1) / 2
		if s[parent].rank <= s[i].rank {
			break
		}
		s[i], s[parent] = s[parent], s[i]
		i = parent
	}
}

func (h *heap[T]) pop() ranked[T] {
	s := *h
	top := s[0]
	n := len(s) - 1
	s[0], s[n] = s[n], ranked[T]{}

	for i, child := 0, 1; child < n; i, child = child, 2*child+1 {
		if child+1 < n && s[child+1].rank < s[child].rank {
			child++
		}
		if s[i].rank <= s[child].rank {
			break
		}
		s[i], s[child] = s[child], s[i]
	}

	if *h = s[:n]; n == 0 {
		*h = nil
	}
	return top
}

// A ring holds lanes in the order of their turns. The zero value is empty.
type ring struct {
	first *lane
	len   int
}

// add puts l last, unless r has it.
func (r *ring) add(l *lane) {
	switch {
	case l.next != nil:
		return
	case r.first == nil:
		l.next, l.previous = l, l
		r.first = l
	default:
		l.next, l.previous = r.first, r.first.previous
		l.next.previous, l.previous.next = l, l
	}
	r.len++
}

// remove takes l out, if r has it.
func (r *ring) remove(l *lane) {
	if l.next == nil {
		return
	}

	l.next.previous, l.previous.next = l.previous, l.next
	if r.first == l {
		r.first = l.next
	}
	if r.len--; r.len == 0 {
		r.first = nil
	}
	l.next, l.previous = nil, nil
}

// shrunk returns a copy of m, because a map keeps the memory of its largest size.
func shrunk[K comparable, V any](m map[K]V) map[K]V { return maps.Collect(maps.All(m)) }
