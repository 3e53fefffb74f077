package metastore

import "github.com/stelelog/stele/raftlog"

// member returns a member with its liveness.
func (t *tx) member(n raftlog.NodeID) (Member, bool) {
	m, ok := record(t, keyNode(tableMember, n), (*decoder).memberRecord)
	if ok {
		m.Liveness = t.liveness(n)
	}
	return m, ok
}

// members returns all members with their liveness, sorted by node ID.
func (t *tx) members() (all []Member) {
	if t.err != nil {
		return nil
	}
	err := t.scan([]byte{tableMember}, func(key, value []byte) error {
		d := newDecoder(value)
		all = append(all, d.memberRecord())
		if err := d.End(); err != nil {
			return corrupt("key %q: %w", key, err)
		}
		return nil
	})
	if err != nil {
		t.fail(err)
	}
	for i := range all {
		all[i].Liveness = t.liveness(all[i].Node)
	}
	return all
}

// memberWithNonce returns the member with the given node ID and nonce.
func (t *tx) memberWithNonce(n raftlog.NodeID, nonce raftlog.Nonce) (Member, error) {
	m, ok := t.member(n)
	switch {
	case !ok:
		return Member{}, t.noMember(n)
	case m.Nonce != nonce:
		return Member{}, ErrMemberNotFound
	}
	return m, nil
}

// noMember returns the error for a node ID that is not a member.
func (t *tx) noMember(n raftlog.NodeID) error {
	if r, ok := t.removed(n); ok {
		return &RemovedError{n, r.Name}
	}
	return ErrMemberNotFound
}

// banError returns the error for a banned nonce, given the node ID in its record.
func (t *tx) banError(out raftlog.NodeID) error {
	if out == 0 {
		return ErrNonceRefused
	}
	return &RemovedError{out, must(t, keyNode(tableRemoved, out), (*decoder).removal).Name}
}

// liveness returns the zero value for an initial member that has no record yet.
func (t *tx) liveness(n raftlog.NodeID) Liveness {
	l, _ := record(t, keyNode(tableLiveness, n), (*decoder).liveness)
	return l
}

func (t *tx) putLiveness(m Member) {
	t.put(keyNode(tableLiveness, m.Node), appendLiveness(nil, m.Liveness))
}

func (t *tx) removed(n raftlog.NodeID) (removal, bool) {
	return record(t, keyNode(tableRemoved, n), (*decoder).removal)
}

// banned reports whether a nonce may never join again, and returns its former node ID. The ID
// is 0 if it never was a member.
func (t *tx) banned(n raftlog.Nonce) (raftlog.NodeID, bool) {
	return record(t, keyNonce(tableBanned, n), (*decoder).banned)
}
