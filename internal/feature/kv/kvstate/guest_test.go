package kvstate

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files from version 12 on")

func commitOf(ops []Op, items ...schedulestate.Item) Command {
	return Command{Type: CommandCommit, Ops: ops, Schedule: schedulestate.Commit(items, 0)}
}

// guestSamples returns commands and requests of cluster version 12.
func guestSamples() (commands, requests [][]byte) {
	to := schedulestate.Topic{Incarnation: storage.Incarnation{1}, Partitions: 1}
	r := topic.Record{Key: []byte("k"), Timestamp: time.UnixMilli(7)}
	put := []Op{{Action: ActionPut, Key: "a", Conditional: true}}

	checked := commitOf(put, schedulestate.Item{Topic: to, Record: r})
	checked.Checked = true
	checked.Now = 300
	checked.Claim = Claim{5, 25 * time.Millisecond}

	commands = [][]byte{
		commitOf(put, schedulestate.Item{ID: "gone", Topic: to, Delay: 9, Record: r}).Encode(),
		Wrap(schedulestate.Clear()),
		checked.Encode(), // its condition fails
		Command{Type: CommandCommit, Claim: checked.Claim}.Encode(),
		commitOf(nil, schedulestate.Item{Topic: to, Record: r}, schedulestate.Item{ID: "t", Topic: to, Delay: 9, Record: r}).Encode(),
		commitOf(nil, schedulestate.Item{ID: "u", Topic: to, Delay: 9, Record: r}, schedulestate.Item{ID: "t"}).Encode(),
	}
	requests = [][]byte{
		Request{Type: RequestRevision}.Encode(),
		Request{Type: RequestSchedule}.Encode(),
		Request{Type: RequestArrival, First: targetKey(ext.Partition{Incarnation: to.Incarnation}), After: 5}.Encode(),
		Request{Type: RequestDelivered, After: 5, Keys: []string{string(to.Incarnation[:])}}.Encode(),
		Request{Type: RequestTurn, First: "a", After: 5}.Encode(),
		Request{Type: RequestListBack, First: "a", Limit: 1}.Encode(),
	}
	return commands, requests
}

func TestGoldenFormatsOfVersion12(t *testing.T) {
	commands, requests := guestSamples()
	checkGolden(t, "testdata/version12.golden", commands, requests)
}

func TestAMalformedPartForTheSchedulerChangesNoKey(t *testing.T) {
	s := openStore(t, simfs.New(1), "db")
	before := snapshotOf(t, s)

	c := Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: "a"}}, Schedule: []byte{1, 99}}
	result, err := s.Apply(rsm.Entry{Command: c.Encode()})
	require.NoError(t, err)
	require.Equal(t, StatusMalformed, Status(result[0]))
	require.Equal(t, before, snapshotOf(t, s))
}

// One copy commits each command. The commands of the other share batches, and so steps of the guest. The history is
// trimmed all the time, next to the guest's header.
func TestCopiesWithAGuestAgree(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	a := openStore(t, simfs.New(1), "db")
	b := openStore(t, simfs.New(2), "db")
	randomTopic := func() schedulestate.Topic {
		return schedulestate.Topic{Incarnation: storage.Incarnation{1 + byte(rng.IntN(2))}, Partitions: 1 + rng.Uint32N(2)}
	}

	var due uint64
	for offset := range storage.Offset(600) {
		var items []schedulestate.Item
		for range 1 + rng.IntN(2) {
			switch id := fmt.Sprint(rng.IntN(4)); rng.IntN(10) {
			case 0:
				items = append(items, schedulestate.Item{ID: id})
			case 1:
				items = append(items, schedulestate.Item{ID: id, Topic: randomTopic(), Delay: 1000})
			default:
				items = append(items, schedulestate.Item{Topic: randomTopic()})
				due++
			}
		}
		commands := [][]byte{commitOf([]Op{{Action: ActionPut, Key: fmt.Sprint(rng.IntN(4))}}, items...).Encode()}

		if offset == 0 {
			commands = append(commands, Command{Type: CommandConfigure, HistoryBytes: MinHistory}.Encode())
		} else if rng.IntN(5) == 0 {
			all := schedulestate.Progress{Incarnation: randomTopic().Incarnation, Partition: rng.Uint32N(2), Through: copystate.Mark{Epoch: 1}}
			commands = append(commands, Wrap(schedulestate.Rebind([]schedulestate.Progress{all}, nil)))
		}

		for i, command := range commands {
			e := rsm.Entry{Command: command, Offset: 2*offset + storage.Offset(i), Time: time.UnixMilli(int64(offset))}
			one, err := a.Apply(e)
			require.NoError(t, err)
			require.NoError(t, a.Commit([]byte("position")))

			other, err := b.Apply(e)
			require.NoError(t, err)
			require.Equal(t, one, other)
		}

		if rng.IntN(20) == 0 {
			state := snapshotOf(t, a)
			require.Equal(t, state, snapshotOf(t, b))
			require.NoError(t, b.Restore(bytes.NewReader(state)))
		}
	}

	response, err := a.Query(t.Context(), Request{Type: RequestSchedule}.Encode())
	require.NoError(t, err)
	totals, err := schedulestate.ReadTotals(response)
	require.NoError(t, err)
	require.Equal(t, due, totals.Due+totals.Delivered)
}
