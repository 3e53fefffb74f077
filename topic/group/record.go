package group

import (
	"time"

	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A Record is a record delivered to a stele.Consumer. The caller may keep it.
type Record struct {
	topic.Record
	Topic     string
	Partition uint32
	Offset    storage.Offset

	delivery consume.Delivery
}

// AppendTime returns when the record was appended, by its leader's clock and to the
// millisecond.
func (r Record) AppendTime() time.Time { return time.UnixMilli(r.delivery.Stamp) }

// Internals is reserved for the packages of this module. Its result may change in any release.
func Internals(r *Record) *consume.Delivery { return &r.delivery }
