package kvstate

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
)

func markAt(offset storage.Offset) Mark {
	reader := ident.Reader{Kind: ident.Group, Name: "a/b", Topic: [8]byte{1}}
	return MarkOf(ident.ID{Reader: reader, Place: ident.Place{Partition: 10, Era: 0xfedcba9876543210, Offset: offset}}, "book it")
}

func samplesOfMarks() (commands, requests [][]byte) {
	expiring := markAt(4100)
	expiring.Expiring = HandledPrefix + "x"
	moved := markAt(2*SetOffsets + 9)
	moved.OtherSet = markAt(9).Set

	for _, ops := range [][]Op{
		{{Action: ActionPut, Conditional: true, Key: expiring.Expiring}},
		append(MarkOps([]Mark{markAt(4096), markAt(4097), markAt(9), markAt(4099)}), putOp("a", "")),
		MarkOps([]Mark{markAt(4098), markAt(4099)}), // it fails, as all below do
		MarkOps([]Mark{expiring}),
		MarkOps([]Mark{moved}),
		{{Action: ActionPut, Conditional: true, Key: HandledPrefix + "y"}},
	} {
		commands = append(commands, Command{Type: CommandCommit, Ops: ops}.Encode())
	}
	return commands, [][]byte{Request{Type: RequestTogether, Keys: []string{expiring.Set}}.Encode()}
}

func TestGoldenFormatsOfMarks(t *testing.T) {
	require.Equal(t, Mark{Set: "_stele/handled/=/0100000000000000/group/a%2Fb/book%20it/a/fedcba9876543210/1", Offset: 4}, markAt(4100))
	commands, requests := samplesOfMarks()
	checkGolden(t, "testdata/marks.golden", commands, requests)
}

func TestACommitWithAKnownMarkChangesNothing(t *testing.T) {
	r := newReplica(t)
	commit := func(value string, offsets ...storage.Offset) Status {
		var ops []Op
		for _, offset := range offsets {
			ops = append(ops, MarkOps([]Mark{markAt(offset)})...) // each op names the same set
		}
		return r.commit(append(ops, putOp("k", value))...).Status
	}

	require.Equal(t, StatusOK, commit("1", 5, 6))
	require.Equal(t, StatusHandled, commit("2", 7, 5))
	require.Equal(t, StatusHandled, commit("3", 6))
	require.Equal(t, "1", string(r.read(Request{Type: RequestGet, First: "k"}).Items[0].Value))
	require.Equal(t, StatusOK, commit("4", 7))

	history := r.read(Request{Type: RequestWatch, First: HandledPrefix, End: handledEnd, Limit: 10})
	require.Empty(t, history.Items)

	r.commit(putOp(markAt(8).Set, "not a set"))
	require.Equal(t, StatusMalformed, commit("5", 8))
	require.Equal(t, StatusMalformed, r.commit(Op{Action: ActionMark, Key: "k", Value: []byte{1, 0, 0}}).Status)
}

func TestASetHasExactlyItsMarksAndIsSmall(t *testing.T) {
	for _, share := range []float64{1, 0.9, 0.5, 0.1} {
		random := rand.New(rand.NewPCG(1, 2))
		var set MarkSet
		marked := map[int]bool{}
		for _, offset := range random.Perm(SetOffsets) {
			if random.Float64() < share {
				set = set.with(offset)
				marked[offset] = true
			}
		}

		decoded, err := DecodeMarkSet(set.encode())
		require.NoError(t, err)
		for offset := range SetOffsets {
			require.Equal(t, marked[offset], decoded.Has(offset))
		}
		require.Less(t, len(markAt(0).Set)+len(set.encode()), 2*len(marked), "bytes, with a share of %v", share)
	}
}

func TestTenMillionMarksTakeUnder20MB(t *testing.T) {
	longtest.Skip(t)
	const jobs = 10_000_000
	r := newReplica(t)
	for first := 0; first < jobs; first += SetOffsets {
		set := markAt(storage.Offset(first)).Set
		var marks []Mark
		for offset := range min(SetOffsets, jobs-first) {
			marks = append(marks, Mark{Set: set, Offset: offset})
		}
		require.Equal(t, StatusOK, r.commit(MarkOps(marks)...).Status)
	}

	page := r.read(Request{Type: RequestList, First: HandledPrefix, End: handledEnd, Limit: MaxLimit})
	require.Len(t, page.Items, jobs/SetOffsets+1)
	size := 0
	for _, it := range page.Items {
		size += len(it.Key) + len(it.Value)
	}
	t.Logf("%d bytes of keys and values", size)
	require.Less(t, size, 20_000_000)
}

func TestOnlyMarksWhoseTopicHasLongBeenMissingAreSwept(t *testing.T) {
	r := newReplica(t)
	mark := func(topic byte, offset storage.Offset) {
		id := ident.ID{Reader: ident.Reader{Topic: [8]byte{topic}}, Place: ident.Place{Offset: offset}}
		require.Equal(t, StatusOK, r.commit(MarkOps([]Mark{MarkOf(id, "")})...).Status)
	}

	// sweep returns the topics that have keys afterwards.
	sweep := func(day time.Duration, existing byte) (left []string) {
		for pass := range 3 {
			require.NoError(t, r.Commit([]byte("position")))
			topics, err := pebblestore.View(r.Store.(*store).DB, readMarkedTopics)
			require.NoError(t, err)

			for _, topic := range topics {
				if pass == 2 {
					left = append(left, topic.prefix[len(marksPrefix):][:2])
				} else if c, due := sweepCommand(topic, topic.prefix == topicPrefix([8]byte{existing}), time.UnixMilli(0).Add(day*24*time.Hour)); due {
					r.apply(c)
				}
			}
		}
		return left
	}

	r.commit(putOp(marksPrefix+"0", "a program's"))
	for topic := range byte(3) {
		mark(topic+1, 0)
		mark(topic+1, SetOffsets)
	}
	require.Equal(t, []string{"01", "02", "03"}, sweep(0, 0))

	// The first topic returns for a while, and the second is still handled.
	mark(2, 1)
	require.Equal(t, []string{"01", "02", "03"}, sweep(29, 1))
	require.Equal(t, []string{"01", "02"}, sweep(30, 0))
	require.Equal(t, []string{"01"}, sweep(59, 0))
}

func FuzzMarkSet(f *testing.F) {
	f.Add(MarkSet{{0, 1}, {2, 300}, {4095, 4096}}.encode(), uint16(1))
	f.Fuzz(func(t *testing.T, data []byte, n uint16) {
		set, err := DecodeMarkSet(data)
		offset := int(n % SetOffsets)
		if err != nil || len(data) == 0 || set.Has(offset) {
			return
		}
		require.Equal(t, data, set.encode())

		again, err := DecodeMarkSet(set.with(offset).encode())
		require.NoError(t, err)
		require.True(t, again.Has(offset))
	})
}
