package rsm

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func samples() [][]byte {
	p := progress{next: 300, tag: 0x01020305, base: 1, epoch: 2, bytes: 4096, last: extent{200, 9, 70000}, previous: extent{100, 4, 600}}
	return [][]byte{
		envelope{kindCommand, 0x01020305, 1, proposal{0x1122334455667789, 7}, Term{}}.encode(),
		(&marker{id: 0xa1a2a3a4a5a6a7a8, first: 12, last: 14, size: 1 << 20, checksum: 0xcafe, progress: p}).encode(),
		chunkKey{0xa1a2a3a4a5a6a7a8, 300, 2}.encode(),
		(&position{storage.Incarnation{1, 2, 3}, 1, p}).encode(),
	}
}

func TestGoldenFormats(t *testing.T) {
	want, err := os.ReadFile("testdata/formats.txt")
	require.NoError(t, err)
	s := samples()
	require.Equal(t, string(want), fmt.Sprintf("envelope %x\nmarker %x\nchunk %x\nposition %x\n", s[0], s[1], s[2], s[3]))
}

func samplesOfVersion8() [][]byte {
	term := Term{token: 300, id: 0xb1b2b3b4b5b6b7b8}
	empty := progress{next: 1, control: control{term: term, stillEmpty: true}}
	loaded := progress{next: 2, control: control{term: term, load: 0xa1a2a3a4a5a6a7a9}}
	return [][]byte{
		envelope{kind: kindLead, tag: 5, term: term}.encode(),
		envelope{kindFenced, 5, 1, proposal{0x1122334455667789, 7}, term}.encode(),
		envelope{kind: kindLoad, tag: 5}.encode(),
		(&marker{id: 9, progress: empty}).encode(),
		(&position{storage.Incarnation{1, 2, 3}, 1, loaded}).encode(),
	}
}

func TestGoldenFormatsOfVersion8(t *testing.T) {
	want, err := os.ReadFile("testdata/formats8.txt")
	require.NoError(t, err)
	s := samplesOfVersion8()
	require.Equal(t, string(want), fmt.Sprintf("lead %x\nfenced %x\nload %x\nmarker %x\nposition %x\n", s[0], s[1], s[2], s[3], s[4]))
}

func TestCommandsAndMarkersAloneKeepTheOldFormats(t *testing.T) {
	for _, kinds := range [][]kind{{kindCommand, kindMarker}, {kindMarker, kindCommand}} {
		var p progress
		for _, k := range kinds {
			p.advance(p.next, envelope{kind: k, tag: 1}, 0)
			require.Zero(t, p.control)
		}
	}
}

func roundTrip[T any](t *testing.T, data []byte, decode func([]byte) (T, error), encode func(T) []byte) {
	if v, err := decode(data); err == nil {
		again, err := decode(encode(v))
		require.NoError(t, err)
		require.Equal(t, v, again)
	}
}

func FuzzFormats(f *testing.F) {
	for _, s := range append(samples(), samplesOfVersion8()...) {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		roundTrip(t, data, decodeEnvelope, envelope.encode)
		roundTrip(t, data, decodeChunkKey, chunkKey.encode)
		roundTrip(t, data, decodeMarker, func(m marker) []byte { return m.encode() })
		roundTrip(t, data, decodePosition, func(p position) []byte { return p.encode() })
	})
}
