package permit

import (
	"errors"
	"strconv"
	"strings"

	"github.com/stelelog/stele/topic/auth"
)

// A denial travels as an error with the code "refused", which every release understands, and the
// text of its auth.DeniedError:
//
//	access denied: user "mailer", operation "write", topic "orders"
//
// Values are quoted as in Go. A decoder skips keys that it does not know.
const denialPrefix = "access denied: "

// ParseDenial returns the denial with a text, or nil if there is none.
func ParseDenial(text string) *auth.DeniedError {
	text, ok := strings.CutPrefix(text, denialPrefix)
	if !ok {
		return nil
	}

	e := &auth.DeniedError{Access: auth.Access{Via: auth.Client}}
	a := &e.Access
	fields := map[string]*string{
		"user":      &a.User,
		"operation": (*string)(&a.Operation),
		"topic":     &a.Topic,
		"queue":     &a.Queue,
		"group":     &a.Group,
		"store":     &a.Store,
		"kind":      &a.StoreKind,
		"producer":  &a.Producer,
		"reason":    &e.Reason,
	}

	for more := true; more; {
		key, rest, _ := strings.Cut(text, " ")
		quoted, err := strconv.QuotedPrefix(rest)
		if err != nil {
			return nil
		}
		if field := fields[key]; field != nil {
			*field, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
		}
		text, more = strings.CutPrefix(rest[len(quoted):], ", ")
	}
	return e
}

// IsDenial reports whether err is, or wraps, an *auth.DeniedError.
func IsDenial(err error) bool {
	_, ok := errors.AsType[*auth.DeniedError](err)
	return ok
}
