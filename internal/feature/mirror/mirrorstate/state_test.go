package mirrorstate

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

var (
	shop = Stream{
		Name:   "shop-17",
		Source: ext.Partition{Incarnation: storage.Incarnation{1}, Index: 2},
		Home:   3,
		Mark:   Mark{Position: at(1, 300), Fingerprint: 5, Lost: 6},
		Active: 7,
	}
	step = Span{Stream: shop.ID(), After: shop.Mark.Mark, Next: Mark{Position: at(1, 400), Fingerprint: 8, Lost: 9}}
)

func at(epoch uint32, offset storage.Offset) ext.Position {
	return ext.Position{Mark: ext.Mark{Epoch: epoch, Offset: offset}, Guard: 4}
}

func stateOf(t testing.TB, streams ...Stream) *State {
	s := New()
	_, err := s.Apply(ext.Entry{}, encodeOpen(streams, 0))
	require.NoError(t, err)
	return s
}

func samples(t testing.TB) [][]byte {
	return [][]byte{
		stateOf(t, shop).Append(nil),
		encodeOpen([]Stream{shop}, 4),
		encodeForget(shop.Name, shop.Source.Incarnation),
		step.Append(nil),
		Batches(nil).Add(step, []byte("batch")),
		Reply{Appended: 2, Open: true, Stream: shop}.encode(),
	}
}

var (
	stuck    = streamReport{shop.ID(), Report{Contact: 10, Lag: 11, Reason: Diverged, Detail: "detail", DivergedAt: shop.Mark.Mark}}
	restored = Origin{Topic: storage.Incarnation{12}, End: ext.Mark{Epoch: 13, Offset: 14}}
)

func samplesOfVersion11(t testing.TB) [][]byte {
	commands := [][]byte{
		encodeOpen([]Stream{shop}, 0),
		encodeReports(stuck),
		encodeOrigin(restored),
	}
	s := stateOf(t, shop)
	for _, command := range commands {
		_, err := s.Apply(ext.Entry{}, command)
		require.NoError(t, err)
	}

	return append(commands,
		s.Append(nil),
		sign(shop, begin(opRelatives)),
		Reply{Open: true, Stream: shop, Report: stuck.Report}.encode(),
		encodeFingerprint(15),
		begin(opProbe),
		encodeWholeList(),
		encodeLastFingerprint(16),
		sign(shop, encodeSearch(17)),
	)
}

func samplesOfVersion13(t testing.TB) [][]byte {
	commands := [][]byte{
		encodeInherit(era.Table{{ID: 18, End: 19}}),
		encodeSetGeneration(20),
		encodeOpen([]Stream{shop}, 0),
		encodeSetGeneration(21),
	}
	s := New()
	for _, command := range commands {
		_, err := s.Apply(ext.Entry{}, command)
		require.NoError(t, err)
	}
	return append(commands, s.Append(nil), s.Export(nil), s.appendUpTo(nil, fullState), encodeGeneration(shop.ID()))
}

func TestGoldenFormats(t *testing.T) {
	for file, all := range map[string][][]byte{
		"formats-v1.golden": samples(t),
		"formats-v2.golden": samplesOfVersion11(t),
		"formats-v3.golden": samplesOfVersion13(t),
	} {
		var got string
		for _, b := range all {
			got += fmt.Sprintf("%x\n", b)
		}

		want, err := os.ReadFile("testdata/" + file)
		require.NoError(t, err, got)
		require.Equal(t, string(want), got, "a changed format needs a new version")
	}
}

func TestAReportEndsWithItsStream(t *testing.T) {
	s := stateOf(t, shop)
	for _, command := range [][]byte{encodeReports(stuck), encodeForget(shop.Name, shop.Source.Incarnation), encodeReports(stuck)} {
		_, err := s.Apply(ext.Entry{}, command)
		require.NoError(t, err)
	}
	require.Equal(t, New(), s)
}

func FuzzFormats(f *testing.F) {
	for _, b := range slices.Concat(samples(f), samplesOfVersion11(f), samplesOfVersion13(f)) {
		f.Add(b)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = decodeReply(data)
		_, _, _ = unsign(data)

		applied := stateOf(t, shop)
		_, _ = applied.Apply(ext.Entry{}, data)
		_ = applied.Admit(data, 0)
		states := []*State{applied}
		if read, err := Read(data); err == nil {
			states = append(states, read)
		}

		for _, s := range states {
			again, err := Read(s.Append(nil))
			require.NoError(t, err)
			require.Equal(t, s, again)
		}
	})
}

func TestOnlyTheNextBatchIsAdmitted(t *testing.T) {
	require.ErrorIs(t, New().Admit(step.Append(nil), 0), errMoved, "the stream is not open")

	s := stateOf(t, shop)
	for _, after := range []ext.Position{at(1, 299), at(1, 301), at(0, 300)} {
		other := step
		other.After = after.Mark
		require.ErrorIs(t, s.Admit(other.Append(nil), 0), errMoved, after)
	}

	still := step
	still.Next = shop.Mark
	require.ErrorIs(t, s.Admit(still.Append(nil), 0), errMalformed)

	require.NoError(t, s.Admit(step.Append(nil), 10))
	require.ErrorIs(t, s.Admit(step.Append(nil), 11), errMoved)

	// Opening it again must not move it back.
	_, err := s.Apply(ext.Entry{}, encodeOpen([]Stream{shop}, 1))
	require.NoError(t, err)
	want := shop
	want.Mark = step.Next
	want.Active = 10
	require.Equal(t, []Stream{want}, s.Streams())
}

func TestAFullStateRefusesOnlyNewStreams(t *testing.T) {
	streams := make([]Stream, MaxStreams)
	for i := range streams {
		streams[i] = shop
		streams[i].Source.Index = uint32(i)
	}
	s := stateOf(t, streams...)

	other := shop
	other.Name = "shop-18"
	open := encodeOpen([]Stream{other}, 0)
	_, err := s.Apply(ext.Entry{}, open)
	require.ErrorIs(t, err, errFull)
	require.NoError(t, s.Admit(step.Append(nil), 0))

	for _, command := range [][]byte{encodeForget(shop.Name, shop.Source.Incarnation), open} {
		_, err = s.Apply(ext.Entry{}, command)
		require.NoError(t, err)
	}
	require.Equal(t, []Stream{other}, s.Streams())
}

func TestMergeTakesTheMarkOfTheHome(t *testing.T) {
	advanced := shop
	advanced.Mark = step.Next
	empty := New()

	cases := map[string]struct {
		partitions []*State
		want       []Stream
	}{
		"both have it":                  {[]*State{stateOf(t, shop), empty, empty, stateOf(t, advanced)}, []Stream{advanced}},
		"its home has not opened it":    {[]*State{stateOf(t, shop), empty, empty, empty}, []Stream{shop}},
		"partition 0 was read too soon": {[]*State{empty, empty, empty, stateOf(t, advanced)}, []Stream{advanced}},
		"its home is newer":             {[]*State{stateOf(t, shop)}, nil},
	}
	for name, c := range cases {
		require.Equal(t, c.want, Merge(c.partitions).Streams(), name)
	}
	require.Equal(t, map[uint32][]Stream{0: {shop}, 3: {shop}}, stateOf(t, shop).Split())
}
