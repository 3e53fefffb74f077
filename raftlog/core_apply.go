package raftlog

import (
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// pendingConf is a configuration entry that Effects has returned. It takes effect when it is
// applied.
type pendingConf struct {
	index    Index
	change   *pb.ConfChangeV2 // nil if the change is invalid and has no effect
	conf     ConfState        // as of index
	changeID ChangeID         // zero if it has none
}

// collectCommitted adds committed entries to e.Apply.
func (c *Core) collectCommitted(e *Effects, entries []*pb.Entry) {
	e.Apply = make([]Entry, len(entries))
	for i, en := range entries {
		out := &e.Apply[i]
		*out = Entry{Index: Index(en.GetIndex()), Term: Term(en.GetTerm()), Kind: EntryKind(en.GetType()), Data: en.GetData()}
		if out.Kind != storage.EntryNormal {
			out.Conf = c.nextConfiguration(en)
		}

		if id := c.proposals.owner(out.Index, out.Term); id != 0 {
			if e.Owners == nil {
				e.Owners = e.newOwners(len(entries))
			}
			e.Owners[i] = id
		}
	}
	c.applying = append(c.applying, entries...)
}

// nextConfiguration returns the configuration that results from an entry. Raft panics on an invalid
// change, so all replicas treat one as a no-op.
func (c *Core) nextConfiguration(en *pb.Entry) *ConfState {
	p := pendingConf{index: Index(en.GetIndex()), conf: c.nextConf}
	if change, err := decodeConfChange(en); err == nil {
		if conf, err := changeConf(c.nextConf, p.index, change); err == nil {
			p.change = change
			p.conf = conf
			p.changeID, _ = changeIDOf(change)
		}
	}

	c.nextConf = p.conf
	c.confs = append(c.confs, p)
	conf := p.conf
	return &conf
}

// Backlog returns the size in bytes of the durable, committed entries that wait in memory to be
// applied.
func (c *Core) Backlog() int { return c.backlog }

// countBacklog adds newly committed, durable entries to the backlog. It skips entries that a
// pending append will overwrite, since those are not the committed ones.
func (c *Core) countBacklog() {
	end := min(c.hard.Commit, c.tail.last())
	for i := 0; i < len(c.pending) && c.counted < end; i++ {
		if entries := c.pending[i].entries; len(entries) > 0 {
			end = min(end, Index(entries[0].GetIndex())-1)
		}
	}

	for c.counted < end {
		c.counted++
		c.backlog += entrySize(c.tail.entries[c.counted-c.tail.prev-1])
	}
}

// Applied reports that the entries up to index are applied, so that they may be evicted from
// memory. pos is the position of the log. It ends at index, or later while entries are being
// replayed from the log after a restart.
func (c *Core) Applied(index Index, pos storage.LogPosition) {
	if c.failed != nil {
		return
	}

	n := 0
	for n < len(c.applying) && Index(c.applying[n].GetIndex()) <= index {
		n++
	}
	if index != c.applied+Index(n) || pos.LastIndex != max(index, c.logged) {
		c.Fail(fmt.Errorf("raftlog: unexpected applied index %d (log ends at %d, previously applied %d, %d entries pending)",
			index, pos.LastIndex, c.applied, len(c.applying)))
		return
	}

	done := c.applying[:n:n]
	c.applied = index
	c.state.Log = pos
	c.switchConf()
	c.tail.applied(index)
	c.tail.trimmed(pos.StartIndex, pos.StartTerm)
	if n == 0 {
		return
	}

	// Entries that are replayed from the log were never counted in the backlog.
	for _, e := range done {
		if Index(e.GetIndex()) > c.logged {
			c.backlog -= entrySize(e)
		}
	}
	c.proposals.applied(done)

	c.guard("apply response", func() error {
		return c.stepOwn(pb.MsgStorageApplyResp, raft.LocalApplyThread, done)
	})
	c.applying = dropFront(c.applying, n)
	c.proposeInternal()
}

// switchConf activates the configurations up to the applied index.
func (c *Core) switchConf() {
	for len(c.confs) > 0 && c.confs[0].index <= c.applied {
		p := c.confs[0]
		c.confs = c.confs[1:]
		if p.change != nil {
			c.guard("configuration change", func() error {
				c.node.ApplyConfChange(p.change)
				return nil
			})
		}

		if listed(p.conf, c.self) {
			// A removed replica rejoins only through a forced recovery. Its log then has the
			// removal followed by the new configuration.
			c.removed = c.retired
		} else if listed(c.conf, c.self) {
			c.removed = true
		}

		c.confApplied(&p)
		if p.index > c.logged {
			c.state.Conf = p.conf
		}
	}
}
