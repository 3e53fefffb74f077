package fanstate

// RestoredChild returns the state of a child partition that continues at a position.
func RestoredChild(revision, epoch uint64, at Position) *State {
	return &State{Revision: revision, inbound: epoch, open: true, position: at}
}
