package ledger

import "time"

// pause returns the partition's longest time without an acknowledgement, up to now.
func (p *pages) pause(now time.Time) time.Duration {
	if p.ackedAt.IsZero() {
		return 0
	}
	return max(p.longestPause, now.Sub(p.ackedAt))
}

func (p *pages) endPause() {
	now := time.Now()
	p.longestPause = p.pause(now)
	p.ackedAt = now
}

// MarkPauses forgets the pauses so far. A pause that goes on counts from here.
func (l *Ledger) MarkPauses() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.partitions {
		l.partitions[i].ackedAt = time.Now()
		l.partitions[i].longestPause = 0
	}
}

// LongestPauses returns each partition's longest time without an acknowledgement, including a
// pause that still goes on.
func (l *Ledger) LongestPauses() (longest []time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.partitions {
		longest = append(longest, p.pause(time.Now()))
	}
	return longest
}
