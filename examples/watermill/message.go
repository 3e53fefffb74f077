package watermill

import (
	"bytes"
	"fmt"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/stelelog/stele"
)

// uuidHeader names the first header of a published record.
const uuidHeader = "watermill-uuid"

func toRecord(m *message.Message) stele.Record {
	r := stele.Record{Value: m.Payload, Headers: []stele.Header{{Key: uuidHeader, Value: []byte(m.UUID)}}}
	for key, value := range m.Metadata {
		r.Headers = append(r.Headers, stele.Header{Key: key, Value: []byte(value)})
	}
	return r
}

// toMessage returns a message that shares no memory with r. A record from another
// producer gets its position as the UUID.
func toMessage(r stele.ConsumerRecord) *message.Message {
	m := message.NewMessage("", bytes.Clone(r.Value))
	headers := r.Headers
	if len(headers) > 0 && headers[0].Key == uuidHeader {
		m.UUID = string(headers[0].Value)
		headers = headers[1:]
	} else {
		m.UUID = fmt.Sprintf("%s/%d/%d", r.Topic, r.Partition, r.Offset)
	}

	for _, h := range headers {
		m.Metadata.Set(h.Key, string(h.Value))
	}
	return m
}
