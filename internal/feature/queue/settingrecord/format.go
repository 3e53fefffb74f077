// Package settingrecord stores in the metadata what the settings of a topic or queue do not show: which
// values a declaration has set, and which dead-letter topics a queue has had.
package settingrecord

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// From cluster version 6, the values that declarations have set are stored in a cluster setting. Its
// key is "_stele.declared." and the hexadecimal SHA-256 of the topic's name, a slash and the queue's
// name, if any. A re-created topic therefore replaces the setting of its predecessor.
//
//	setting = version(1) | incarnation(16) | count | count × field     fields sorted by name
//	field   = name:str | count | count × value:str
//	str     = length | bytes
//
// Sizes in parentheses are in bytes, and other numbers are uvarints.
//
// FormerTopics are stored in the same form, with "/former" after the queue's name.
const (
	formatVersion = 1
	maxText       = 8 << 10
)

var errMalformed = errors.New("malformed record of declared settings")

// Values maps the name of a field to the values that a declaration may have given it.
type Values map[string][]string

// Key returns the key of the setting for a topic and one of its queues, or for the topic if queue is empty.
func Key(topic, queue string) string {
	return fmt.Sprintf("_stele.declared.%x", sha256.Sum256([]byte(topic+"/"+queue)))
}

// Encode returns the setting for an incarnation of the topic.
func (o Values) Encode(topic storage.Incarnation) string {
	b := binary.AppendUvarint(append([]byte{formatVersion}, topic[:]...), uint64(len(o)))
	for _, name := range slices.Sorted(maps.Keys(o)) {
		b = binary.AppendUvarint(codec.AppendBytes(b, name), uint64(len(o[name])))
		for _, value := range o[name] {
			b = codec.AppendBytes(b, value)
		}
	}
	return string(b)
}

// Decode reverses Encode.
func Decode(setting string) (topic storage.Incarnation, o Values, err error) {
	d := codec.NewDecoder([]byte(setting), errMalformed)
	d.Version(formatVersion)
	copy(topic[:], d.Take(uint64(len(topic))))
	o = Values{}
	for n := d.Count(2); n > 0 && !d.Failed(); n-- {
		name := d.String(maxText)
		var values []string
		for n := d.Count(1); n > 0 && !d.Failed(); n-- {
			values = append(values, d.String(maxText))
		}
		o[name] = values
	}
	return topic, o, d.End()
}
