// Package enum formats the values of enumerations.
package enum

import "fmt"

// Name returns names[v]. If there is none, it formats the number with unknown.
func Name[T ~uint8](v T, unknown string, names ...string) string {
	if int(v) < len(names) {
		return names[v]
	}
	return fmt.Sprintf(unknown, uint8(v))
}
