package schedulestate

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var (
	original      = Topic{storage.Incarnation{1}, 4}
	restored      = Topic{storage.Incarnation{2}, 1}
	restoredAgain = Topic{storage.Incarnation{3}, 2}
)

func inherit(from, to Topic) []byte {
	return command{op: opInherit, redirect: redirect{from.Incarnation, to}}.encode()
}

func fireAt(now uint64) []byte { return command{op: opFire, now: now}.encode() }

func inheritSamples() [][]byte {
	return [][]byte{
		Add([]Item{{ID: "a", Topic: original, At: 1000}, {ID: "b", Topic: restored, At: 1000}, {ID: "d", Topic: original, At: 9000}}),
		fireAt(2000),
		inherit(original, restored),
		inherit(original, restored),
	}
}

func TestGoldenInherit(t *testing.T) {
	checkGolden(t, "testdata/inherit-v1.golden", inheritSamples(), Totals{Waiting: 1, Due: 2})
}

func TestAnHeirGetsEachRecordOnceAndInOrder(t *testing.T) {
	s, offset := open(t).(*store), 0
	run := func(commands ...[]byte) {
		for _, command := range commands {
			offset++
			apply(t, s, offset, command)
		}
	}
	var want []string
	add := func(to Topic, at uint64, n int) {
		items := make([]Item, n)
		for i := range items {
			value := fmt.Sprint(len(want))
			items[i], want = Item{Topic: to, At: at, Record: topic.Record{Key: []byte("k"), Value: []byte(value)}}, append(want, value)
		}
		run(Add(items))
	}
	add(original, 1000, fireRecords+1)
	add(original, 5000, 1)
	run(Add([]Item{{ID: "canceled", Topic: original, At: 5000}}), fireAt(2000), fireAt(2000))
	run(inherit(original, restored), inherit(original, restored))
	add(restored, 6000, 1)
	run(inherit(restored, restoredAgain), inherit(restored, restoredAgain))
	add(original, 7000, 1) // by a node with old metadata

	response, err := s.Query(t.Context(), []byte("canceled"))
	require.NoError(t, err)
	require.Equal(t, restoredAgain.Incarnation[:], response[:16])
	run(Cancel("canceled"), fireAt(8000), inherit(original, restoredAgain))

	partition, through := topic.PartitionOf([]byte("k"), restoredAgain.Partitions), copystate.Mark{}
	got, err := view(s.DB, func(t *tables) (values []string) {
		l := streamID{t.numberOf(restoredAgain.Incarnation), partition}
		t.outbox(l, t.stream(l), func(m copystate.Mark, record []byte) bool {
			t.decode(record, func(d *codec.Decoder) { values = append(values, string(flat.Read(d).Value)) })
			through = m
			return true
		})
		return values
	})
	require.NoError(t, err)
	require.Equal(t, want, got)

	run(command{op: opSettle, progress: []Progress{{restoredAgain.Incarnation, partition, through}}}.encode())
	left, err := view(s.DB, func(t *tables) (keys []string) {
		t.Scan([]byte{tableCurrent}, []byte{tableTimers + 1}, func(key, _ []byte) bool {
			keys = append(keys, string(key))
			return true
		})
		return keys
	})
	require.NoError(t, err)
	require.Equal(t, []string{string(tableHeader)}, left)
	totals, err := s.Query(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, Totals{Delivered: uint64(len(want)), Canceled: 1}.append(nil), totals)
}
