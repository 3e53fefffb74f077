package clustertime

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// Numbers are varints, and times are nanoseconds.
//
//	line      version(1) | revision | shared(1) | agreed(1) | alone(1) | spread |
//	          earliest steady time | latest steady time | lag | count | { at | by | doubt }... |
//	          from version 2, hold | floor | in version 3, setback | restored
//	request   address (zero) | version(1) | topic
//	response  the node's clock, in Unix ms (8) | line, if it has one
//
// Requests and responses are those of wire.MethodTime. The line is that of the topic's store, or
// of the cluster if the topic is empty. A request with the address alone gets the clock alone.
//
// Versions 2 and 3 need cluster versions 7 and 8. A line has the lowest that holds its fields, and a request
// has the highest that its sender can read.
//
// From cluster version 6, the metadata has these settings:
//
//	stele.time       the checkpoint: a line
//	stele.time/HASH  how far a restored store is ahead of steady time, as decimal ms; HASH is the
//	                 SHA-256 of its topic's name, in hex
//	stele.time.past  from cluster version 8, what the last restore adds to the line: a line; see restore.go
const (
	version     = 1
	withHold    = 2
	withSetback = 3
	pastKey     = "stele.time.past"
	settingKey  = "stele.time"
	clockSize   = 8
)

var errMalformed = errors.New("topic: malformed cluster time")

func keyOf(topic string) string {
	return fmt.Sprintf("%s/%x", settingKey, sha256.Sum256([]byte(topic)))
}

func (l *line) append(b []byte) []byte {
	format := l.format()
	b = binary.AppendUvarint(append(b, format), l.revision)
	b = codec.AppendBool(codec.AppendBool(codec.AppendBool(b, l.shared), l.agreed), l.alone)
	b = binary.AppendUvarint(appendDurations(b, l.spread, l.steady.earliest, l.steady.latest, l.lag), uint64(len(l.steps)))
	for _, s := range l.steps {
		b = appendDurations(b, s.at, s.by, s.doubt)
	}
	if format >= withHold {
		b = appendDurations(b, l.hold, l.floor)
	}
	if format >= withSetback {
		b = binary.AppendUvarint(appendDurations(b, l.setback), l.restored)
	}
	return b
}

// format returns the lowest version that holds l.
func (l *line) format() byte {
	switch {
	case l.setback != 0 || l.restored != 0:
		return withSetback
	case l.hold != 0 || l.floor != 0:
		return withHold
	}
	return version
}

func readVersion(d *codec.Decoder) byte {
	v := d.Byte()
	if v < version || v > withSetback {
		d.Failf("version %d", v)
	}
	return v
}

func appendDurations(b []byte, all ...time.Duration) []byte {
	for _, d := range all {
		b = binary.AppendVarint(b, int64(d))
	}
	return b
}

func decodeLine(b []byte) (*line, error) {
	d := codec.NewDecoder(b, errMalformed)
	format := readVersion(&d)
	next := func() time.Duration { return time.Duration(d.Varint()) }

	l := &line{
		revision: d.Uvarint(),
		shared:   d.Bool(),
		agreed:   d.Bool(),
		alone:    d.Bool(),
		spread:   next(),
		steady:   span{next(), next()},
		lag:      next(),
	}

	for range d.CountMax(maxSteps, 3) {
		s := step{next(), next(), next()}
		l.steps = append(l.steps, s)
		if s.doubt < 0 {
			d.Failf("negative downtime")
		}
	}

	if format >= withHold {
		l.hold = next()
		l.floor = next()
	}
	if format >= withSetback {
		l.setback = next()
		l.restored = d.Uvarint()
	}

	if l.steady.latest < l.steady.earliest {
		d.Failf("an empty span")
	}
	return l, d.End()
}

func encodeRequest(topic string) []byte {
	return codec.AppendBytes(append(wire.Address{}.Append(nil, 0), withSetback), topic)
}

// decodeRequest decodes what follows the address.
func decodeRequest(b []byte) (topic string, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	readVersion(&d)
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
