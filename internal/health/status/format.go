package status

import (
	"encoding/json"
	"errors"
	"fmt"
)

// Method requests a node's Report. The request is empty, and the response is:
//
//	offset  size
//	0       1     version, 1
//	1             the Report as JSON; unknown fields are ignored
const Method = "status.report"

// BriefRequest, as the request of Method, asks only for the fields of a Brief.
const BriefRequest = "brief"

// GraceRequest, as the request of Method, asks only for Report.DeleteGrace.
const GraceRequest = "grace"

// MethodProblems gives a member all of a client's problems. The request is a Report in the format above
// with only Problems set, and the response is empty.
const MethodProblems = "status.problems"

const version = 1

// Encode returns the response that carries r.
func (r Report) Encode() ([]byte, error) {
	body, err := json.Marshal(r)
	return append([]byte{version}, body...), err
}

// Decode parses a response.
func Decode(b []byte) (r Report, err error) {
	if len(b) == 0 || b[0] != version {
		return Report{}, errors.New("status: unknown report format")
	}
	if err := json.Unmarshal(b[1:], &r); err != nil {
		return Report{}, fmt.Errorf("status: malformed report: %w", err)
	}
	return r, nil
}
