package server

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/textfile"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const (
	// maxRawBody bounds a Body of type []byte.
	maxRawBody = 1 << 20
	// maxSmallJSON bounds a Body that has no records.
	maxSmallJSON = 64 << 10
	// maxRecordsJSON bounds a Body that has records. It fits the largest record even if each of its bytes is escaped,
	// as a quote or a line feed is. The library checks the size of the records themselves.
	maxRecordsJSON = api.MaxBody + api.MaxRecord
	// jsonCopies is how often a record is in memory: in the body, in the decoder, as a string and as bytes.
	jsonCopies = 4
)

var errTooManyBodies = &requestError{
	http.StatusServiceUnavailable, stele.OutcomeRetry, "too many records are on their way through this node",
}

// reserveBody takes the memory for a body of at most limit bytes from the budget of all bodies, once for each copy
// that the request makes. The caller gives the returned number of bytes back.
func (s *Server) reserveBody(r *http.Request, limit, copies int64) (int64, error) {
	size := r.ContentLength
	switch {
	case size > limit:
		return 0, &requestError{http.StatusRequestEntityTooLarge, stele.OutcomeRefused,
			fmt.Sprintf("the body has %d bytes: want at most %d", size, limit)}
	case size < 0: // the request does not state its length
		size = limit
	}

	if !s.bodies.take(size * copies) {
		return 0, errTooManyBodies
	}
	return size * copies, nil
}

// readBody reads the Body of an operation's input. Even after an error, the caller gives the reserved bytes back to
// s.bodies when the operation has ended.
func (s *Server) readBody(w http.ResponseWriter, r *http.Request, body any) (reserved int64, err error) {
	switch body := body.(type) {
	case *[]byte:
		*body, err = readAll(w, r, maxRawBody)
		return 0, err
	case *api.PutRequest, *api.WriteRequest:
		if !hasSmallBody(r) { // small writes must not fail because others are large
			return s.readLargeJSON(w, r, body)
		}
	}
	return 0, readJSON(w, r, body)
}

// hasSmallBody reports whether a body has at most maxSmallJSON bytes. If the request does not state its length, it
// reads ahead, and replaces r.Body.
func hasSmallBody(r *http.Request) bool {
	if r.ContentLength >= 0 {
		return r.ContentLength <= maxSmallJSON
	}

	ahead := bufio.NewReaderSize(r.Body, maxSmallJSON+1)
	start, _ := ahead.Peek(maxSmallJSON + 1) // a body that has failed fails again when it is read
	r.Body = struct {
		io.Reader
		io.Closer
	}{ahead, r.Body}
	return len(start) <= maxSmallJSON
}

// readLargeJSON is readBody for a large body with records.
func (s *Server) readLargeJSON(w http.ResponseWriter, r *http.Request, v any) (reserved int64, err error) {
	if reserved, err = s.reserveBody(r, maxRecordsJSON, jsonCopies); err != nil {
		return 0, err
	}
	body, err := readAll(w, r, maxRecordsJSON)
	if err != nil {
		return reserved, err
	}
	text := textfile.Decode(body)

	// An empty record takes far more memory than its JSON, so the records are counted before they are decoded.
	var counted struct{ Records recordCount }
	if err := json.Unmarshal(text, &counted); err != nil {
		return reserved, badRequest("the body: %v", err)
	}
	if counted.Records > api.MaxRecords {
		return reserved, badRequest("the body has %d records: want at most %d", counted.Records, api.MaxRecords)
	}

	return reserved, decodeJSON(text, v)
}

// A recordCount counts the objects of a JSON array without keeping them. If a field is repeated, it counts all its arrays.
type recordCount int

func (n *recordCount) UnmarshalJSON(text []byte) error {
	var records []struct{}
	err := json.Unmarshal(text, &records)
	*n += recordCount(len(records))
	return err
}
