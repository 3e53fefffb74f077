package raftlog

import "testing"

func TestRaftCopiesProposals(t *testing.T) {
	if !raftCopiesProposals() {
		t.Error("the probe finds no copy, so Group.Propose makes one: check that it is needed")
	}
}
