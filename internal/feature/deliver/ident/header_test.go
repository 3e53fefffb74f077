package ident

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/feature/mirror/mirrorstate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

var (
	billing = Reader{Queue, "billing", [8]byte{1}}
	totals  = Reader{Group, "a/b", [8]byte{2}}
	repair  = Reader{Queue, "repair", [8]byte{3}}
	first   = Place{Partition: 4, Era: 0xab, Offset: 50}
)

func mirrored(r record.Record, source string, offset storage.Offset) record.Record {
	r.Headers = append(r.Headers[:len(r.Headers):len(r.Headers)],
		record.Header{Key: mirrorstate.SourceHeader, Value: []byte(source)},
		MirrorHeader(MirrorPrefix(mirrorstate.ID{5}, 6, 7), offset))
	return r
}

// deliver returns r as a reader gets it at offset 900 of a partition with two eras.
func deliver(r record.Record, reader Reader) Delivery {
	source := &Source{Reader: reader}
	source.eras.Store(&era.Table{{ID: 1, End: 100}, {ID: 2, End: era.Open}})
	return Delivery{Source: source, Offset: 900, Origins: ReadOrigins(r.Headers, reader), Record: r}
}

func idOf(t *testing.T, r record.Record, reader Reader) ID {
	id, err := deliver(r, reader).ID(t.Context())
	require.NoError(t, err)
	return id
}

func sharedIDOf(t *testing.T, r record.Record, reader Reader) ID {
	id, err := deliver(r, reader).SharedID(t.Context())
	require.NoError(t, err)
	return id
}

func goldenHeaders() map[string]record.Record {
	return map[string]record.Record{
		"queue/0100000000000000/4/ab/50/billing": ForLetter(record.Record{}, billing, first),
		"group/0200000000000000/4/ab/50/a/b":     ForLetter(record.Record{}, totals, first),
		"mirror/5fecb4cf2fefec86/50":             mirrored(record.Record{}, "shop", 50),
		"0100000000000000/billing/50":            ForRedrive(record.Record{}, billing, 50),
	}
}

func TestGoldenHeaders(t *testing.T) {
	for want, r := range goldenHeaders() {
		require.Equal(t, want, string(r.Headers[len(r.Headers)-1].Value))
	}
	require.EqualValues(t, uint64(0x4c561ddcef4d4956), idOf(t, mirrored(record.Record{}, "shop", 50), billing).Era, "marks have this era in their keys")
}

func TestALetterIsItsOriginalOnlyForItsQueue(t *testing.T) {
	letter := ForLetter(record.Record{}, billing, first)
	again := ForLetter(ForRedrive(letter, billing, 50), billing, Place{Offset: 51})
	require.Equal(t, ID{billing, first}, idOf(t, ForRedrive(again, billing, 51), billing))
	require.Equal(t, ID{repair, Place{Era: 2, Offset: 900}}, sharedIDOf(t, again, repair))
}

func TestAGroupsLetterSharesItsStepsThroughAQueuesRedrive(t *testing.T) {
	letter := ForLetter(record.Record{}, totals, first)
	redriven := ForRedrive(ForLetter(letter, repair, Place{Era: 2, Offset: 800}), repair, 800)

	require.Equal(t, ID{totals, first}, sharedIDOf(t, redriven, repair))
	require.Equal(t, ID{repair, Place{Era: 2, Offset: 800}}, idOf(t, redriven, repair))
}

func TestAnOldLetterAtAReusedOffsetIsKnownByItsContents(t *testing.T) {
	a, b := record.Record{Value: []byte("a")}, record.Record{Value: []byte("b")}
	require.Equal(t, Place{Era: 1, Offset: 99}, idOf(t, ForRedrive(a, billing, 99), billing).Place)

	lost := idOf(t, ForRedrive(a, billing, 100), billing)
	require.NotEqualValues(t, 2, lost.Era)
	require.NotEqual(t, lost, idOf(t, ForRedrive(b, billing, 100), billing))
}

func TestAMirroredRecordCannotPassForAnother(t *testing.T) {
	letter := ForLetter(record.Record{}, totals, first)
	one := mirrored(letter, "shop-1", 50)
	require.NotEqual(t, sharedIDOf(t, one, repair), sharedIDOf(t, mirrored(letter, "shop-2", 50), repair), "the shops are clones")

	// Its letter is the same job for its queue, and a record of its own for the readers of the letters.
	failed := ForLetter(one, billing, first)
	require.Equal(t, idOf(t, one, billing), idOf(t, ForRedrive(failed, billing, 50), billing))
	require.Equal(t, Place{Era: 2, Offset: 900}, idOf(t, failed, repair).Place)
}

func FuzzHeader(f *testing.F) {
	for value := range goldenHeaders() {
		f.Add(value)
	}
	f.Fuzz(func(t *testing.T, value string) {
		r := record.Record{Headers: []record.Header{{Key: admit.HeaderFirstOffset, Value: []byte(value)}}}
		id := idOf(t, r, billing)
		require.GreaterOrEqual(t, id.Offset, storage.Offset(0))
		require.Equal(t, id, idOf(t, ForLetter(r, billing, id.Place), billing))
	})
}
