package archive

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/backup/archiving"
)

var (
	sampleMarker   = marker{"older", time.UnixMilli(1_700_000_000_000)}
	sampleOrigin   = origin{"shop", "older", 300}
	sampleManifest = &manifest{
		history: "h", number: 300, id: archiving.ID{1}, began: time.UnixMilli(5000), ended: time.UnixMilli(5001), digest: [32]byte{2},
		Written: archiving.Written{Cursor: "cursor", Bytes: 3, Lost: 4, Missed: []string{"t"}}, parts: 5, tail: []byte("tail"),
	}
)

func TestGoldenFormats(t *testing.T) {
	name, p := historyName(sampleMarker.time, 0xabc), part{7, archiving.ID{0xff}, 2}
	got := fmt.Sprintf("%s\n%s\n%s\n%s\n%s\n%x\n%x\n", markersPrefix+name, pointsOf(name).manifest(7), basesOf(name).manifest(7),
		pointsOf(name).part(p), basesOf(name).part(p), sampleMarker.encode(), sampleManifest.encode())
	want, err := os.ReadFile("testdata/formats-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), got, "a changed format needs a new version")

	m, err := decodeManifest("key", sampleManifest.encode())
	require.NoError(t, err)
	require.Equal(t, sampleManifest, m)
	_, err = decodeManifest("key", seal(append([]byte(magic), version+1, kindManifest)))
	require.ErrorIs(t, err, errors.ErrUnsupported)
}

func TestGoldenNames(t *testing.T) {
	got := fmt.Sprintf("%s\n%s\n%x\n%x\n", labelKey, originKey("h"), encodeLabel("shop"), sampleOrigin.encode())
	want, err := os.ReadFile("testdata/names-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), got, "a changed format needs a new version")
}

func FuzzFormats(f *testing.F) {
	for _, b := range [][]byte{sampleMarker.encode(), sampleManifest.encode(), encodeLabel("shop"), sampleOrigin.encode()} {
		f.Add(b[:len(b)-4])
	}
	f.Add([]byte(pointsOf("h").part(part{})[len("h/point-parts/"):]))
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, ok := parsePart(string(data)); ok {
			again, _ := parsePart(pointsOf("h").part(p)[len("h/point-parts/"):])
			require.Equal(t, p, again)
		}
		data = seal(data[:len(data):len(data)])
		if m, err := decodeManifest("key", data); err == nil {
			again, err := decodeManifest("key", m.encode())
			require.NoError(t, err)
			require.Equal(t, m.encode(), again.encode())
		}
		if cluster, err := decodeLabel(data); err == nil {
			again, err := decodeLabel(encodeLabel(cluster))
			require.NoError(t, err)
			require.Equal(t, cluster, again)
		}
		if o, err := decodeOrigin("key", data); err == nil {
			again, err := decodeOrigin("key", o.encode())
			require.NoError(t, err)
			require.Equal(t, o, again)
		}
		if m, err := decodeMarker("key", data); err == nil {
			again, err := decodeMarker("key", m.encode())
			require.NoError(t, err)
			require.Equal(t, m, again)
		}
	})
}

func TestQueryText(t *testing.T) {
	for text, want := range map[string]Query{
		"latest": {}, "7": {Number: 7}, "h@latest": {History: "h"}, "h@2030-01-02T15:04:05Z": {History: "h", Before: time.Date(2030, 1, 2, 15, 4, 5, 0, time.UTC)},
	} {
		var q Query
		require.NoError(t, q.UnmarshalText([]byte(text)))
		require.Equal(t, want, q)
	}
	for _, text := range []string{"", "0", "h", "h@", "yesterday", "2030-01-02", "0001-01-01T00:00:00Z"} {
		require.ErrorAs(t, new(Query).UnmarshalText([]byte(text)), new(*stele.InvalidError), text)
	}
}
