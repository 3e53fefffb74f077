package topic

import (
	"bytes"
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func exampleFill() (wire.FillRequest, wire.FillCut) {
	q := wire.FillRequest{Address: address{Incarnation: storage.Incarnation{1, 2, 3}, Partition: 5}, Group: 77, Replica: 1 << 40, Next: 901}
	c := wire.FillCut{
		Replica: 12, Term: 9, Start: storage.LogStart{Index: 1, Term: 1}, Last: 2000, LastIn: 8, Next: 5000, Aux: 1900, First: 901,
		Conf: storage.ConfState{Voters: []storage.ReplicaID{10, 11, 12}, Learners: []storage.ReplicaID{1 << 40}},
	}
	return q, c
}

// exampleWire returns the messages of a complete log copy.
func exampleWire(t require.TestingT) []byte {
	q, c := exampleFill()
	var b bytes.Buffer
	b.Write(q.Encode())
	require.NoError(t, wire.WriteFill(&b, wire.FillIsCut, c.Encode()))
	require.NoError(t, wire.WriteFill(&b, wire.FillFrames, []byte("frames")))
	require.NoError(t, wire.WriteFill(&b, wire.FillState, []byte("producers")))
	require.NoError(t, wire.WriteFill(&b, wire.FillEnd, nil))
	require.NoError(t, wire.WriteFill(&b, wire.FillRefused, request.EncodeError(raftlog.Retry(ErrNoReplica))))
	return b.Bytes()
}

func TestLogCopyGolden(t *testing.T) {
	have := hex.Dump(exampleWire(t))
	path := filepath.Join("testdata", "fill-v1.hex")
	if os.Getenv("STELE_REWRITE") != "" {
		require.NoError(t, os.WriteFile(path, []byte(have), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), have)
}

func TestLogCopyRoundTrip(t *testing.T) {
	wantRequest, wantCut := exampleFill()
	data := exampleWire(t)
	q, err := wire.DecodeFillRequest(data[:wire.FillRequestSize])
	require.NoError(t, err)
	require.Equal(t, wantRequest, q)
	r := bytes.NewReader(data[wire.FillRequestSize:])
	var kinds []byte
	for range 5 {
		kind, body, err := wire.ReadFill(r, nil)
		require.NoError(t, err)
		kinds = append(kinds, kind)
		switch kind {
		case wire.FillIsCut:
			c, err := wire.DecodeFillCut(body)
			require.NoError(t, err)
			require.Equal(t, wantCut, c)
		case wire.FillRefused:
			require.ErrorIs(t, request.StreamError(body), ErrNoReplica)
		}
	}
	require.Equal(t, []byte{wire.FillIsCut, wire.FillFrames, wire.FillState, wire.FillEnd, wire.FillRefused}, kinds)
}

// Any flipped bit of a log copy is detected, at the latest when its frames are staged.
func TestLogCopyChecksumsCoverEveryBit(t *testing.T) {
	data := exampleWire(t)
	whole := func(data []byte) error {
		if _, err := wire.DecodeFillRequest(data[:wire.FillRequestSize]); err != nil {
			return err
		}
		r := bytes.NewReader(data[wire.FillRequestSize:])
		for r.Len() > 0 {
			if _, _, err := wire.ReadFill(r, nil); err != nil {
				return err
			}
		}
		return nil
	}
	require.NoError(t, whole(data))
	for bit := range 8 * len(data) {
		bad := slices.Clone(data)
		bad[bit/8] ^= 1 << (bit % 8)
		require.Error(t, whole(bad), "bit %d", bit)
	}
	for n := range len(data) - 1 {
		if n >= wire.FillRequestSize {
			require.Error(t, func() error {
				r := bytes.NewReader(data[wire.FillRequestSize:n])
				for range 5 {
					if _, _, err := wire.ReadFill(r, nil); err != nil {
						return err
					}
				}
				return nil
			}(), "%d bytes", n)
		}
	}
}

// FuzzFill checks that decoding never panics or allocates out of proportion to its input.
func FuzzFill(f *testing.F) {
	data := exampleWire(f)
	f.Add(data[:wire.FillRequestSize])
	f.Add(data[wire.FillRequestSize:])
	_, c := exampleFill()
	f.Add(c.Encode())
	f.Add([]byte{0, 0, 0, 0, wire.FillFrames, 0xff, 0xff, 0xff, 0x03})
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := wire.DecodeFillRequest(b); err == nil {
			require.Equal(t, b, q.Encode())
		}
		if c, err := wire.DecodeFillCut(b); err == nil {
			again, err := wire.DecodeFillCut(c.Encode())
			require.NoError(t, err)
			require.Equal(t, c, again)
		}
		_, body, err := wire.ReadFill(bytes.NewReader(b), nil)
		require.LessOrEqual(t, cap(body), 4*len(b)+2*wire.FillChunk)
		if err == nil {
			_ = request.StreamError(body)
		}
	})
}
