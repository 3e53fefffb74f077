package peers

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"strings"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/raftlog"
)

// Wire format of a response that exceeds the transport's limit. "v" is an unsigned varint.
//
//	remainder   version 1 | response ID 16 | bytes that the caller lacks v
//
// The handler fails with a code of splitCode and the remainder in hexadecimal. The caller then
// calls partMethod with a remainder, and gets the next bytes, until it lacks none.
const (
	partMethod = "link.part"
	splitCode  = "split "

	remainderVersion = 1
)

var errMalformedPart = raftlog.Refused(errors.New("stele: malformed message about a part of a response"))

// A responseID is random, so that only the caller can ask for the response.
type responseID [16]byte

// A remainder names the last bytes of a response.
type remainder struct {
	id    responseID
	bytes int
}

func (r remainder) encode() []byte {
	b := append([]byte{remainderVersion}, r.id[:]...)
	return binary.AppendUvarint(b, uint64(r.bytes))
}

func decodeRemainder(b []byte) (r remainder, err error) {
	d := codec.NewDecoder(b, errMalformedPart)
	d.Version(remainderVersion)
	d.Fill(r.id[:])
	r.bytes = int(d.UvarintMax(msglimit.Full))
	return r, d.End()
}

func (r remainder) code() string { return splitCode + hex.EncodeToString(r.encode()) }

// parseSplitCode is the inverse of remainder.code. It reports false for any other code.
func parseSplitCode(code string) (remainder, bool) {
	text, ok := strings.CutPrefix(code, splitCode)
	b, err := hex.DecodeString(text)
	if !ok || err != nil {
		return remainder{}, false
	}

	r, err := decodeRemainder(b)
	return r, err == nil
}
