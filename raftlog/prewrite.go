package raftlog

import (
	"slices"

	"github.com/stelelog/stele/storage"
)

// A busy group with GroupOptions.Prewrite writes its large entries once. They are written to the
// partition log first, and the journal then stores references to them:
//
//	Effects.Append --> held --> storage.Log.Prewrite --> the next journal round --> Core.Appended
//
// Prewrite runs on a goroutine of its own, so the journal and other groups do not wait for it.
// The group's later Appends are held meanwhile, which keeps them in order and makes the next
// Prewrite larger. Whatever becomes of a Prewrite, all held Appends reach the journal.

// prewriter is the state of one group's prewrites. Only the loop's own goroutine uses it.
type prewriter struct {
	allowed   func(data []byte) bool // GroupOptions.Prewrite
	held      []heldAppend           // not empty only while a Prewrite runs for the first of them
	busyUntil int                    // tick
	barrier   Index                  // the end of the last frame that allowed has rejected
}

// heldAppend is an Append that has not been added to a journal round yet.
type heldAppend struct {
	Append
	waiters []func(error) // to call once it is durable
}

// queueAppend adds an Append to the next journal round, or holds it for a Prewrite.
func (l *loop) queueAppend(g *Group, a *Append) {
	w := &g.loop.prewriter
	if w.allowed != nil && w.showsLoad(&a.Frame) {
		w.busyUntil = l.ticks + l.h.cfg.ElectionTicks
	}

	// The second sync would only delay a writer that waits for each entry.
	if len(w.held) == 0 && (l.ticks >= w.busyUntil || !g.log.WorthPrewriting(a.Frame)) {
		l.journal.add(g, a)
		return
	}

	g.holdUnwritten(dataSize(a.Frame.Entries))
	w.held = append(w.held, heldAppend{Append: *a})
	if len(w.held) == 1 {
		l.advancePrewrites(g)
	}
}

// showsLoad reports whether f shows that the group's writers do not wait for each entry. It must see every frame.
func (w *prewriter) showsLoad(f *storage.Frame) bool {
	if !w.allows(f.Entries) {
		w.barrier = f.Entries[len(f.Entries)-1].Index
	}

	// An entry that the leader adds by itself, as to start a segment, overlaps with that of a single writer too.
	return f.Hard.Commit >= w.barrier && isPipelined(f)
}

// afterAppends calls f on the loop when the Appends of g so far are durable or have failed.
func (l *loop) afterAppends(g *Group, f func(error)) {
	if held := g.loop.prewriter.held; len(held) > 0 {
		last := &held[len(held)-1]
		last.waiters = append(last.waiters, f)
		return
	}
	l.afterAll(f)
}

// advancePrewrites starts a Prewrite for the first held Appends, or else releases all of them.
func (l *loop) advancePrewrites(g *Group) {
	w := &g.loop.prewriter
	before, frames := w.candidates(g.loop.core)
	if !g.log.WorthPrewriting(frames...) {
		l.releaseHeld(g, len(w.held))
		return
	}

	l.prewriting[g] = l.ticks
	l.h.wg.Go(func() {
		if err := g.log.Prewrite(before, frames); err != nil {
			g.failSoon(err)
		}
		l.h.mailbox.post(func(in *inbox) {
			in.calls = append(in.calls, func() { l.prewriteDone(g, frames) })
		})
	})
}

// candidates returns the frames of the first held Appends that one Prewrite may take, and the
// unapplied entries before theirs.
func (w *prewriter) candidates(c *Core) (before []storage.Entry, frames []storage.Frame) {
	first := slices.IndexFunc(w.held, func(h heldAppend) bool { return len(h.Frame.Entries) > 0 })
	if first < 0 || c.Failed() != nil {
		return nil, nil
	}

	next := w.held[first].Frame.Entries[0].Index
	before = c.entriesBefore(w.held[first].Seq, next)
	if !w.allows(before) {
		return nil, nil
	}

	for i := range w.held {
		f := &w.held[i].Frame
		if len(f.Entries) > 0 && (f.Entries[0].Index != next || !w.allows(f.Entries)) {
			break
		}
		frames = append(frames, *f)
		next += Index(len(f.Entries))
	}
	return before, frames
}

func (w *prewriter) allows(entries []storage.Entry) bool {
	return !slices.ContainsFunc(entries, func(e storage.Entry) bool {
		return e.Kind != storage.EntryNormal || !w.allowed(e.Data)
	})
}

// prewriteDone passes the frames of a finished Prewrite on to the journal.
func (l *loop) prewriteDone(g *Group, frames []storage.Frame) {
	delete(l.prewriting, g)
	l.updateStall()

	w := &g.loop.prewriter
	if len(w.held) == 0 {
		return // the group was closed, and the journal got the entries in full
	}

	for i := range frames {
		w.held[i].Frame = frames[i]
	}
	l.releaseHeld(g, len(frames))
	l.advancePrewrites(g)
}

// releaseHeld adds the first n held Appends to the next journal round.
func (l *loop) releaseHeld(g *Group, n int) {
	w := &g.loop.prewriter
	released := w.held[:n]
	w.held = slices.Clone(w.held[n:])

	for i := range released {
		h := &released[i]
		// A rotation may have recorded a later commit index meanwhile; see raiseCommits.
		h.Frame.Hard.Commit = max(h.Frame.Hard.Commit, g.loop.stateWithoutTail().Hard.Commit)
		g.holdUnwritten(-dataSize(h.Frame.Entries))
		l.journal.add(g, &h.Append)
		for _, f := range h.waiters {
			l.afterAll(f)
		}
	}
}

// prewriteTicks returns the number of ticks for which the oldest Prewrite has been running.
func (l *loop) prewriteTicks() (ticks int) {
	for _, began := range l.prewriting {
		ticks = max(ticks, l.ticks-began)
	}
	return ticks
}

// isPipelined reports whether f has several entries, or one that follows an uncommitted entry.
func isPipelined(f *storage.Frame) bool {
	return len(f.Entries) > 1 || (len(f.Entries) == 1 && f.Hard.Commit+1 < f.Entries[0].Index)
}

// entriesBefore returns the entries after the end of the partition log and before next, as they
// were before Append seq.
func (c *Core) entriesBefore(seq Seq, next Index) []storage.Entry {
	entries := fromRaftEntries(c.tail.above(c.state.Log.LastIndex))
	cutAt := func(i Index) {
		entries = slices.DeleteFunc(entries, func(e storage.Entry) bool { return e.Index >= i })
	}

	for i := range c.pending {
		if p := &c.pending[i]; p.seq < seq && len(p.entries) > 0 {
			cutAt(Index(p.entries[0].GetIndex()))
			entries = append(entries, fromRaftEntries(p.entries)...)
		}
	}
	cutAt(next)
	return entries
}
