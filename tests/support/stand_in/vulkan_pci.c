/* A driver for Vulkan that gives Mesa's software driver the PCI address of the first GPU of nvml.c. A worker then takes both for one GPU
 * of NVIDIA. Compile both with the same PCI_BUS, and name Mesa's library in SOFTWARE_DRIVER. */
#include <dlfcn.h>
#include <string.h>

enum { PCI_BUS_INFO = 1000212000 };

typedef struct Chained {
  int type;
  struct Chained *next;
  unsigned domain, bus, device, function; /* only with the type PCI_BUS_INFO */
} Chained;

typedef struct {
  char name[256];
  unsigned version;
} Extension;

static int (*list_extensions)(void *, const char *, unsigned *, Extension *);
static void (*read_properties)(void *, Chained *);

static void *real(const char *name) { return dlsym(dlopen(SOFTWARE_DRIVER, RTLD_NOW), name); }

static int list_with_pci(void *gpu, const char *layer, unsigned *count, Extension *list) {
  int result = list_extensions(gpu, layer, count, list);
  if (list) list[*count] = (Extension){"VK_EXT_pci_bus_info", 2};
  ++*count;
  return result;
}

static void read_with_pci(void *gpu, Chained *properties) {
  read_properties(gpu, properties);
  for (Chained *part = properties->next; part; part = part->next) {
    if (part->type == PCI_BUS_INFO) *part = (Chained){PCI_BUS_INFO, part->next, .bus = PCI_BUS};
  }
}

int vk_icdNegotiateLoaderICDInterfaceVersion(unsigned *version) {
  if (*version > 3) *version = 3; /* later versions need more functions */
  return ((int (*)(unsigned *))real("vk_icdNegotiateLoaderICDInterfaceVersion"))(version);
}

void *vk_icdGetInstanceProcAddr(void *instance, const char *name) {
  void *function = ((void *(*)(void *, const char *))real("vk_icdGetInstanceProcAddr"))(instance, name);
  if (function && !strcmp(name, "vkEnumerateDeviceExtensionProperties")) {
    list_extensions = function;
    return list_with_pci;
  }
  if (function && !strncmp(name, "vkGetPhysicalDeviceProperties2", strlen("vkGetPhysicalDeviceProperties2"))) {
    read_properties = function;
    return read_with_pci;
  }
  return function;
}
