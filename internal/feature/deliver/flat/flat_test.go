package flat_test

import (
	"encoding/hex"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/topic/record"
)

// Queues and schedules store this encoding, so it must not change.
func TestFormat(t *testing.T) {
	errMalformed := errors.New("malformed")
	for want, r := range map[string]record.Record{
		"01" + "00" + "01" + "00": {Timestamp: time.UnixMilli(-1), Value: []byte{}},
		"0a" + "026b" + "00" + "02" + "01680276" + "0000": {
			Timestamp: time.UnixMilli(5), Key: []byte("k"), Headers: []record.Header{{Key: "h", Value: []byte("v")}, {}},
		},
	} {
		b := flat.Append(nil, &r)
		require.Equal(t, want, hex.EncodeToString(b))
		d := codec.NewDecoder(b, errMalformed)
		require.Equal(t, r, flat.Read(&d), "nil and empty stay apart")
		require.NoError(t, d.End())
		for n := range len(b) {
			d := codec.NewDecoder(b[:n], errMalformed)
			flat.Read(&d)
			require.ErrorIs(t, d.Err(), errMalformed, "the first %d bytes of %s", n, want)
		}
	}
}
