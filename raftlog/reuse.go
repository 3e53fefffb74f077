package raftlog

// maxReused is the length up to which a group's queues keep their arrays. Most hold one or two
// items at a time, and would otherwise allocate for each entry.
const maxReused = 16

// dropFront removes the first n items of a queue. It moves a short remainder to the front, so the
// caller must hold no other slice of s.
func dropFront[T any](s []T, n int) []T {
	if cap(s) > maxReused {
		clear(s[:n])
		if n == len(s) {
			return nil
		}
		return s[n:]
	}

	kept := copy(s, s[n:])
	clear(s[kept:])
	return s[:kept]
}

// emptied removes all items of a queue.
func emptied[T any](s []T) []T { return dropFront(s, len(s)) }
