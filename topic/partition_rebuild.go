package topic

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/storage"
)

// born is the index with which the log of a partition's first replicas begins: of the
// configuration that the group was created with.
const born = 1

// remade makes the data of a log's newest side file of what else the log has.
func remade(log *storage.Log, at storage.LogPosition, incarnation storage.Incarnation) ([]byte, error) {
	state, err := olderState(log, at, incarnation)
	if err != nil {
		return nil, err
	}
	for i := max(state.index, at.StartIndex) + 1; i <= at.AuxIndex; {
		entries, err := log.Entries(i, at.AuxIndex+1, replayBytes)
		if err != nil {
			return nil, fmt.Errorf("topic: replay entry %d: %w", i, err)
		}
		for _, e := range entries {
			state.term = e.Term
			state.apply(e.Index, e.Kind, e.Data)
		}
		i += storage.Index(len(entries))
	}
	return state.appendSnapshot(nil), nil
}

// olderState is the newest state of which the log has all later entries, and which is
// not that of the newest side file.
func olderState(log *storage.Log, at storage.LogPosition, incarnation storage.Incarnation) (*partitionState, error) {
	all, err := log.Asides()
	if err != nil {
		return nil, err
	}
	for _, i := range slices.Backward(all) {
		if i >= at.AuxIndex || i < at.StartIndex {
			continue
		}
		data, err := log.ReadAux(i)
		if err != nil {
			continue
		}
		if state, err := readSnapshot(data, incarnation); err == nil && state.index == i {
			return state, nil
		}
	}
	if at.StartIndex > born {
		return nil, fmt.Errorf("topic: it begins behind entry %d, and there is no older side file", at.StartIndex)
	}
	return newPartitionState(incarnation), nil
}

// checkSnapshot validates a side file and returns the index it was taken at.
func checkSnapshot(data []byte, incarnation storage.Incarnation) (storage.Index, error) {
	state, err := readSnapshot(data, incarnation)
	if err != nil {
		return 0, err
	}
	return state.index, nil
}
