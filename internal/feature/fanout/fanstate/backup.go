package fanstate

// RestoredChild returns the state of a restored fan-out child partition that continues at a
// position in its parent. epoch identifies the attachment to that parent.
func RestoredChild(revision, epoch uint64, at Position) *State {
	return &State{Revision: revision, inbound: epoch, open: true, position: at}
}
