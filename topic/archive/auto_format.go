package archive

import (
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// RestoreAuto keeps two cluster-wide settings, which older releases never read. The notation is that of format.go. A
// setting that is missing stands for the zero value.
//
//	_stele.archive.takeover   version(1) | history | end | signs | silence in ms | changes | done(1)
//	_stele.archive.verdict    version(1) | own | by | parent
const (
	takeoverKey = "_stele.archive.takeover"
	verdictKey  = "_stele.archive.verdict"

	settingVersion = 1
)

var errMalformedSetting = raftlog.Refused(errors.New("archive: malformed setting in the cluster's metadata"))

func (t takeover) encode() string {
	b := codec.AppendBytes([]byte{settingVersion}, t.seen.history)
	b = appendInts(b, int64(t.seen.end), int64(t.seen.signs), t.silence.Milliseconds(), int64(t.changes))
	return string(codec.AppendBool(b, t.done))
}

func decodeTakeover(text string) (t takeover, _ error) {
	if text == "" {
		return t, nil
	}

	d := codec.NewDecoder([]byte(text), errMalformedSetting)
	d.Version(settingVersion)
	t.seen.history = d.String(storage.MaxNameLength)
	t.seen.end = d.UvarintMax(math.MaxInt64)
	t.seen.signs = d.Uvarint32()
	t.silence = time.Duration(d.Uvarint32()) * time.Millisecond
	t.changes = int(d.UvarintMax(math.MaxInt32))
	t.done = d.Bool()
	return t, d.End()
}

func (v verdict) encode() string {
	if !v.doubtful {
		return ""
	}

	b := codec.AppendBytes([]byte{settingVersion}, v.own)
	b = codec.AppendBytes(b, v.by)
	return string(codec.AppendBytes(b, v.parent))
}

func decodeVerdict(text string) (v verdict, _ error) {
	if text == "" {
		return v, nil
	}

	d := codec.NewDecoder([]byte(text), errMalformedSetting)
	d.Version(settingVersion)
	v.doubtful = true
	v.own = d.String(storage.MaxNameLength)
	v.by = d.String(storage.MaxNameLength)
	v.parent = d.String(storage.MaxNameLength)
	return v, d.End()
}
