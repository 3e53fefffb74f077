package clustertime

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Numbers are varints, and times are nanoseconds.
//
//	line      version(1) | revision | shared(1) | agreed(1) | alone(1) | spread |
//	          earliest steady time | latest steady time | lag | count | { at | by | doubt }...
//	request   address (zero) | version(1) | topic
//	response  the node's clock, in Unix ms (8) | line, if it has one
//
// Requests and responses are those of wire.MethodTime. The line is that of the topic's store, or
// of the cluster if the topic is empty. Older releases send the address alone and get the clock
// alone, and ignore the rest of a request.
//
// From cluster version 6, the metadata has these settings:
//
//	stele.time       the checkpoint: a line
//	stele.time/HASH  how far a restored store is ahead of steady time, as decimal ms; HASH is the
//	                 SHA-256 of its topic's name, in hex
const (
	version    = 1
	settingKey = "stele.time"
	clockSize  = 8
)

var errMalformed = errors.New("topic: malformed cluster time")

func keyOf(topic string) string {
	return fmt.Sprintf("%s/%x", settingKey, sha256.Sum256([]byte(topic)))
}

func (l *line) append(b []byte) []byte {
	b = binary.AppendUvarint(append(b, version), l.revision)
	b = codec.AppendBool(codec.AppendBool(codec.AppendBool(b, l.shared), l.agreed), l.alone)
	b = binary.AppendUvarint(appendDurations(b, l.spread, l.steady.earliest, l.steady.latest, l.lag), uint64(len(l.steps)))
	for _, s := range l.steps {
		b = appendDurations(b, s.at, s.by, s.doubt)
	}
	return b
}

func appendDurations(b []byte, all ...time.Duration) []byte {
	for _, d := range all {
		b = binary.AppendVarint(b, int64(d))
	}
	return b
}

func decodeLine(b []byte) (*line, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	next := func() time.Duration { return time.Duration(d.Varint()) }
	l := &line{revision: d.Uvarint(), shared: d.Bool(), agreed: d.Bool(), alone: d.Bool(), spread: next(), steady: span{next(), next()}, lag: next()}
	for range d.CountMax(maxSteps, 3) {
		s := step{next(), next(), next()}
		l.steps = append(l.steps, s)
		if s.doubt < 0 {
			d.Failf("negative downtime")
		}
	}
	if l.steady.latest < l.steady.earliest {
		d.Failf("an empty span")
	}
	return l, d.End()
}

func encodeRequest(topic string) []byte {
	return codec.AppendBytes(append(wire.Address{}.Append(nil, 0), version), topic)
}

// decodeRequest decodes what follows the address.
func decodeRequest(b []byte) (topic string, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	topic = d.String(storage.MaxNameLength)
	return topic, d.End()
}

// decodeResponse returns a nil line if the node has none.
func decodeResponse(b []byte) (own time.Time, l *line, err error) {
	if own, err = wire.DecodeClock(b[:min(len(b), clockSize)]); err == nil && len(b) > clockSize {
		l, err = decodeLine(b[clockSize:])
	}
	return own, l, err
}
