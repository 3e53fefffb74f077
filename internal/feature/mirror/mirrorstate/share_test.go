package mirrorstate

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
)

func signedOpen(s Stream) []byte { return sign(s, encodeOpen([]Stream{s}, 0)) }

func TestASignedOpenStaysWithinTheShareOfItsName(t *testing.T) {
	s := New()
	apply := func(command []byte) int {
		_, err := s.Apply(ext.Entry{}, command)
		require.NoError(t, err)
		return len(s.streams)
	}

	next := shop
	for i := range StreamsPerName + 1 {
		next.Source.Index = uint32(i)
		require.Equal(t, min(i+1, StreamsPerName), apply(signedOpen(next)))
	}
	require.Equal(t, StreamsPerName+1, apply(encodeOpen([]Stream{next}, 0)))

	next.Name = "another"
	require.Equal(t, StreamsPerName+2, apply(signedOpen(next)))
}

func TestGoldenSignedOpen(t *testing.T) {
	got := fmt.Sprintf("%x\n", signedOpen(shop))
	want, err := os.ReadFile("testdata/signed-open.golden")
	require.NoError(t, err, got)
	require.Equal(t, string(want), got, "a changed format needs a new version")
}

func FuzzSignedRequests(f *testing.F) {
	f.Add(signedOpen(shop))
	f.Add(sign(shop, Batches(nil).Add(step, []byte("batch"))))
	f.Add(sign(shop, encodeReports(stuck)))

	f.Fuzz(func(t *testing.T, data []byte) {
		sender, inner, err := unsign(data)
		d := newDecoder(inner)
		if err != nil || confine(sender, d.Byte(), d) != nil {
			return
		}

		s := New()
		_, _ = s.Apply(ext.Entry{}, data)
		for id := range s.streams {
			require.Equal(t, sender.ID(), id, "a request that was let through has opened another stream")
		}
	})
}
