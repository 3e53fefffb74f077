package topic

// pumpSoonLocked has what may be sent to a leader on this node sent in the next
// turn of the node's loop, and not at once: what is produced until then joins the
// batch. A loop with nothing to do takes its turn right away, so one record alone
// does not wait; a busy one has more in each batch. Forming a batch as soon as
// one might be sent makes batches that then wait for the loop with what they
// have: a half to a quarter as many records each, it was measured, with 512 in
// flight over 1, 16 and 128 partitions.
//
// A batch for another node is formed with the next request to it. Either may first
// wait at the producer's gate.
func (l *lane) pumpSoonLocked(out []ending) []ending {
	return l.scheduleLocked(out, !l.hasLargeBatch())
}

// release is called when the gate that held the lane opens.
func (l *lane) release() {
	l.mu.Lock()
	l.mu.held = false
	l.unlock(l.scheduleLocked(nil, false))
}

func (l *lane) scheduleLocked(out []ending, gated bool) []ending {
	if l.mu.ended != nil || l.mu.recovering {
		return out // the end has told all, and recover pumps
	}
	out = l.passLocked(out)
	if l.mu.due || gated && l.mu.held || l.fullLocked() || len(l.mu.queue) == 0 && l.unsentLocked() == nil {
		return out
	}
	switch to := l.p.m.leaderOf(l.address, l.place); {
	case gated && to.sure && l.p.gate.hold(l):
		l.mu.held = true
	case to.here != nil && to.here.Group.OnTurn(l.onTurn):
		l.mu.due = true
	case to.node != 0 && l.p.canForward():
		l.mu.due = true
		l.linkLocked(to.node).schedule(l)
	default:
		return l.pumpLocked(out)
	}
	return out
}

// turn is called by the loop, which must not wait until a batch is compressed,
// nor for the lock of a lane that does that.
func (l *lane) turn() {
	if l.p.cfg.Codec == CodecNone || !l.p.spawn(l.pump) {
		l.pump()
	}
}

func (l *lane) pump() {
	l.mu.Lock()
	l.mu.due = false
	l.unlock(l.pumpLocked(nil))
}
