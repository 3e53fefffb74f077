package storage

import "sync"

// hintCount is the number of sequential readers per log that can avoid a lookup.
const hintCount = 8

// hints caches where recent reads ended, so that a sequential read needs no lookup.
type hints struct {
	mu   sync.Mutex
	last []hint // allocated by the first read; most logs are never read
	next int    // slot to fill next
}

type hint struct {
	seg *segment // nil if the slot is free
	at  waypoint
}

func (h *hints) add(s *segment, at waypoint) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		h.last = make([]hint, hintCount)
	}
	h.last[h.next] = hint{s, at}
	h.next = (h.next + 1) % hintCount
}

// take returns the cached position of index or, if index is 0, of offset. The reader's next
// hint reuses the slot, so a fast reader does not evict the others.
func (h *hints) take(s *segment, offset Offset, index Index) (waypoint, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, hint := range h.last {
		if hint.seg == s && (index != 0 && hint.at.index == index || index == 0 && hint.at.offset == offset) {
			h.next = i
			return hint.at, true
		}
	}
	return waypoint{}, false
}
